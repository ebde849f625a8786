// Small, realistic uses of the JavaScript libraries that AI applications run on Redis. test_ai_javascript.py runs them.
// Usage: node ai_stack.js PORT SCENARIO
//
// Each scenario needs an empty server. Embeddings are computed here, so no model and no network is needed.
// The package "redis" is node-redis 4, on which the other libraries depend. "redis-latest" is the newest node-redis.

const { deepEqual: same, ok, rejects } = require("node:assert/strict");
const { createHash } = require("node:crypto");

const url = `redis://127.0.0.1:${process.argv[2]}`;
const DIMS = 64;
const DOCS = [
  { text: "cats purr and chase mice", topic: "pets", year: 2020 },
  { text: "dogs bark and chase balls", topic: "pets", year: 2022 },
  { text: "rockets burn fuel to reach orbit", topic: "space-flight", year: 2024 },
];

// A bag of hashed words: texts that share words are near each other.
function embed(text) {
  const vector = Array(DIMS).fill(0);
  for (const word of text.toLowerCase().match(/\w+/g)) {
    const digest = createHash("sha256").update(word).digest();
    for (let at = 0; at < 8; at += 2) vector[digest[at] % DIMS] += digest[at + 1] & 1 ? 1 : -1;
  }
  return vector;
}

const embeddings = { embedQuery: async (text) => embed(text), embedDocuments: async (texts) => texts.map(embed) };
const pack = (vector) => Buffer.from(new Float32Array(vector).buffer);
const connect = (library = "redis", options = {}) => require(library).createClient({ url, ...options }).connect();

// ------------------------------------------------------------------------------------------------------------- node-redis

async function nodeRedis(library, options) {
  const client = await connect(library, options);
  const { ft, json } = client;
  const fields = {
    text: { type: "TEXT" },
    topic: { type: "TAG" },
    year: { type: "NUMERIC", SORTABLE: true },
    vector: { type: "VECTOR", ALGORITHM: "HNSW", TYPE: "FLOAT32", DIM: DIMS, DISTANCE_METRIC: "COSINE" },
  };
  const paths = Object.fromEntries(Object.entries(fields).map(([name, field]) => [`$.${name}`, { ...field, AS: name }]));

  for (const [index, schema] of Object.entries({ HASH: fields, JSON: paths })) {
    const create = () => ft.create(index, schema, { ON: index, PREFIX: `${index}:` });
    same(await create(), "OK");
    await rejects(create, { message: "Index already exists" });
    for (const doc of DOCS) {
      const [key, vector] = [`${index}:${doc.year}`, embed(doc.text)];
      await (index === "JSON" ? json.set(key, "$", { ...doc, vector }) : client.hSet(key, { ...doc, vector: pack(vector) }));
    }

    const info = await ft.info(index); // node-redis 4 reads this reply by position
    const [name, definition, count] =
      library === "redis" ? [info.indexName, info.indexDefinition, info.numDocs] : [info.index_name, info.index_definition, info.num_docs];
    same([name, definition.key_type, definition.prefixes, Number(count)], [index, index, [`${index}:`], 3]);
    same(info.attributes.map((it) => [it.attribute, it.type]), Object.entries(fields).map(([name, it]) => [name, it.type]));

    const years = async (query, more) => (await ft.search(index, query, more)).documents.map((it) => Number(it.value.year));
    same(await years("chasing", { SORTBY: { BY: "year", DIRECTION: "DESC" } }), [2022, 2020]);
    same(await years("@topic:{space\\-flight} @year:[2021 +inf]"), [2024]);
    same((await ft.search(index, "*", { LIMIT: { from: 0, size: 0 } })).total, 3);
    same((await ft.searchNoContent(index, "rock*")).documents, [`${index}:2024`]);
    const near = { PARAMS: { v: pack(embed(DOCS[1].text)) }, RETURN: ["year"], DIALECT: 2 };
    same(await years("(@topic:{pets})=>[KNN 3 @vector $v AS distance]", { ...near, SORTBY: "distance" }), [2022, 2020]);
    same(await years("@vector:[VECTOR_RANGE 0.1 $v]", near), [2022]);

    const REDUCE = [{ type: "COUNT", AS: "count" }, { type: "AVG", property: "@year", AS: "mean" }];
    const STEPS = [{ type: "GROUPBY", properties: "@topic", REDUCE }, { type: "SORTBY", BY: "@mean" }];
    const { results } = await ft.aggregate(index, "*", { STEPS });
    same(results.map((it) => [it.topic, it.count, it.mean]), [["pets", "2", "2021"], ["space-flight", "1", "2024"]]);

    if (index === "JSON") {
      await json.numIncrBy("JSON:2020", "$.year", 10);
      same(await json.get("JSON:2020", { path: "$.year" }), [2030]);
      same(await years("cats @year:[2030 2030]"), [2030]);
    }
    same(await ft._list(), [index]);
    same(await ft.dropIndex(index, { DD: true }), "OK");
    same(await client.keys(`${index}:*`), []);
    await rejects(ft.info(index), { message: "Unknown index name" });
  }
}

// ----------------------------------------------------------------------------------------------------------- LangChain.js

async function langchainVectorStore() {
  const { RedisVectorStore } = require("@langchain/redis");
  const redisClient = await connect();
  const store = new RedisVectorStore(embeddings, { redisClient, indexName: "docs", ttl: 600 });
  // The store numbers new keys by the document count in FT.INFO, so a wrong count overwrites documents.
  for (const { text, topic, year } of DOCS) await store.addDocuments([{ pageContent: text, metadata: { note: `about ${topic} only`, year } }]);
  same((await redisClient.keys("doc:*")).sort(), ["doc:docs:0", "doc:docs:1", "doc:docs:2"]);

  const years = async (k, filter) => (await store.similaritySearch("cats purr and chase", k, filter)).map((it) => it.metadata.year);
  same(await years(2), [2020, 2022]);
  same(await years(3, ["space-flight", "none"]), [2024]);
  const [[nearest, distance]] = await store.similaritySearchWithScore(DOCS[2].text, 1);
  same(nearest.pageContent, DOCS[2].text);
  ok(distance < 1e-4);
  await store.delete({ ids: ["0"] });
  same(await years(1), [2022]);
  await store.delete({ deleteAll: true });
  same([await store.checkIndexExists(), await redisClient.keys("doc:*")], [false, []]);
}

async function langchainFluentVectorStore() {
  const { FluentRedisVectorStore, Num, Tag, Text } = require("@langchain/redis");
  const customSchema = [{ name: "topic", type: "tag" }, { name: "year", type: "numeric" }];
  const store = new FluentRedisVectorStore(embeddings, { redisClient: await connect(), indexName: "docs", customSchema });
  for (const { text, topic, year } of DOCS) await store.addDocuments([{ pageContent: text, metadata: { topic: [topic], year } }]);

  const years = async (filter) => (await store.similaritySearch("cats purr and chase", 3, filter)).map((it) => it.metadata.year);
  same(await years(), [2020, 2022, 2024]);
  same(await years(Tag("topic").eq("pets").and(Num("year").gt(2020))), [2022]);
  same(await years(Tag("topic").eq("space-flight").or(Num("year").lt(2022))), [2020, 2024]);
  same(await years(Tag("topic").ne("pets")), [2024]);
  same(await years(Text("content").eq("chase balls")), [2022]);
  same(await years(Text("content").wildcard("rock*")), [2024]);
  same(await years(Text("content").fuzzy("rokkets")), [2024]);
  await store.delete({ deleteAll: true });
  same(await store.checkIndexState(), "none");
}

async function langchainChatHistory() {
  const { RedisChatMessageHistory } = require("@langchain/redis");
  const history = (sessionId) => new RedisChatMessageHistory({ sessionId, sessionTTL: 600, config: { url } });
  const messages = async (session) => (await history(session).getMessages()).map((it) => `${it.type}: ${it.content}`);
  await history("mine").addUserMessage("where are my invoices");
  await history("mine").addAIMessage("under billing");
  await history("theirs").addUserMessage("hello");
  same(await messages("mine"), ["human: where are my invoices", "ai: under billing"]);
  await history("mine").clear();
  same([await messages("mine"), await messages("theirs")], [[], ["human: hello"]]);
}

// ----------------------------------------------------------------------------------------------------------- LangGraph.js

// ShallowRedisSaver is left out: its putWrites() reads and rewrites the checkpoint, which can undo a concurrent put() on any server.
async function langgraphSaver() {
  const { RedisSaver } = require("@langchain/langgraph-checkpoint-redis");
  const { Annotation, Command, START, StateGraph, interrupt } = require("@langchain/langgraph");
  const approvalGraph = (checkpointer) =>
    new StateGraph(Annotation.Root({ steps: Annotation({ reducer: (old, added) => old.concat(added), default: () => [] }) }))
      .addNode("plan", () => ({ steps: ["plan \u00e9\u{1f600}"] }))
      .addNode("approve", () => ({ steps: [interrupt("may I?")] }))
      .addEdge(START, "plan")
      .addEdge("plan", "approve")
      .compile({ checkpointer });
  const [mine, theirs] = ["user-1@example.org", "user-2"].map((thread_id) => ({ configurable: { thread_id } }));

  const first = approvalGraph(await RedisSaver.fromUrl(url, { defaultTTL: 10, refreshOnRead: true }));
  for (const thread of [mine, theirs]) same((await first.invoke({ steps: ["go"] }, thread)).__interrupt__[0].value, "may I?");
  const saver = await RedisSaver.fromUrl(url);
  const graph = approvalGraph(saver);
  same((await graph.invoke(new Command({ resume: "yes" }), mine)).steps, ["go", "plan \u00e9\u{1f600}", "yes"]);
  const steps = (checkpoints) => Array.fromAsync(checkpoints, (it) => it.metadata.step);
  same((await steps(graph.getStateHistory(mine))).sort(), [-1, 0, 1, 2]);
  same(await steps(saver.list({}, { filter: { source: "loop", step: 2 } })), [2]);
  await saver.deleteThread(mine.configurable.thread_id);
  same(await saver.getTuple(mine), undefined);
  same((await graph.getState(theirs)).next, ["approve"]);
}

async function langgraphStore() {
  const { RedisStore } = require("@langchain/langgraph-checkpoint-redis/store");
  const [mine, theirs] = [["app", "user-1", "memories"], ["app", "user-2", "memories"]];
  same(await new RedisStore(await connect()).get(mine, "m-2020"), null); // recognizes the missing index by the text of the error

  const store = await RedisStore.fromConnString(url, { index: { dims: DIMS, embed: embeddings }, ttl: { defaultTTL: 10 } });
  await store.setup();
  for (const doc of DOCS) await store.put(mine, `m-${doc.year}`, doc);
  for (const text of ["fish swim", "birds sing"]) await store.put(theirs, "m-2022", { text });
  same((await store.get(mine, "m-2022")).value, DOCS[1]);
  const [nearest] = await store.search(mine, { query: DOCS[2].text, limit: 1 });
  same(nearest.key, "m-2024");
  ok(nearest.score > 0.999);
  same((await store.search(["app", "user-1"], { filter: { topic: "pets" } })).map((it) => it.key), ["m-2022", "m-2020"]);
  same(await store.listNamespaces({ prefix: ["app"] }), [mine, theirs]);
  await store.delete(mine, "m-2022");
  same([await store.get(mine, "m-2022"), (await store.get(theirs, "m-2022")).value], [null, { text: "birds sing" }]);
  const { totalDocuments, vectorDocuments, indexInfo } = await store.getStatistics();
  same([totalDocuments, vectorDocuments, Number(indexInfo?.numDocs)], [3, 3, 3]);
}

// --------------------------------------------------------------------------------------------------------------- Redis OM

async function redisOm(dataStructure) {
  const { EntityId, Repository, Schema, SearchError } = require("redis-om");
  const fields = {
    text: { type: "text" },
    topic: { type: "string" },
    year: { type: "number", sortable: true },
    readers: { type: "string[]" },
    draft: { type: "boolean" },
    written: { type: "date" },
    place: { type: "point" },
  };
  const client = await connect();
  const notes = new Repository(new Schema("note", fields, { dataStructure }), client);
  await notes.createIndex(); // drops the index first, and compares the whole text of the error
  for (const [n, doc] of DOCS.entries()) {
    const more = { readers: ["all staff", `u${n}@example.org`], draft: n === 1, place: { longitude: 10 * n, latitude: 50 } };
    const saved = await notes.save({ ...doc, ...more, written: new Date(`${doc.year}-06-01`) });
    same(await notes.fetch(saved[EntityId]), saved);
  }

  const where = (field) => notes.search().where(field);
  const years = async (search) => (await search.sortAscending("year").return.all({ pageSize: 2 })).map((it) => it.year);
  same(await years(where("readers").contains("all staff")), [2020, 2022, 2024]);
  same(await years(where("readers").containsOneOf("u0@example.org", "u2@example.org")), [2020, 2024]);
  same(await years(where("topic").equals("pets").and("year").greaterThan(2020)), [2022]);
  same(await years(where("topic").equals("space-flight").or("draft").true()), [2022, 2024]);
  same(await years(where("topic").not.equals("pets")), [2024]);
  same(await years(where("written").before("2021-01-01")), [2020]);
  same(await years(where("place").inRadius((circle) => circle.origin(10.1, 50).radius(20).kilometers)), [2022]);
  same(await years(where("text").matches("chasing")), [2020, 2022]);
  same(await years(where("text").matches("mice cats")), [2020]);
  same(await years(where("text").matches("rock*")), [2024]);
  same(await years(where("text").matches("orbid", { fuzzyMatching: true })), [2024]);
  same(await years(where("text").matchesExactly("chase balls")), [2022]);
  await rejects(notes.searchRaw("(cats").return.all(), SearchError);
  await notes.remove(await where("topic").equals("pets").return.allIds());
  same(await notes.search().return.count(), 1);
  await notes.dropIndex();
  same(await client.ft._list(), []);
}

// ----------------------------------------------------------------------------------------------------------------- runner

// test_ai_javascript.py reads the names from these lines.
const SCENARIOS = {
  node_redis_4: () => nodeRedis("redis"),
  node_redis_latest: () => nodeRedis("redis-latest"),
  node_redis_latest_resp2: () => nodeRedis("redis-latest", { RESP: 2 }),
  langchain_vector_store: langchainVectorStore,
  langchain_fluent_vector_store: langchainFluentVectorStore,
  langchain_chat_history: langchainChatHistory,
  langgraph_saver: langgraphSaver,
  langgraph_store: langgraphStore,
  redis_om_hash: () => redisOm("HASH"),
  redis_om_json: () => redisOm("JSON"),
};

SCENARIOS[process.argv[3]]().then(() => process.stdout.write("passed\n", () => process.exit()));
