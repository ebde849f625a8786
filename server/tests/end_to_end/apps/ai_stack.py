"""Small, realistic uses of the libraries that AI applications run on Redis. test_ai_libraries.py runs them.

Usage: ai_stack.py HOST PORT [SCENARIO...]

Each scenario runs in its own process, with a time limit, and leaves its keys and indexes behind. Embeddings and model answers are
computed here, so no model and no network is needed. A scenario marked `topology` needs the port for Redis Cluster or Sentinel clients.
`ai_stack.py --list` prints the scenarios. With AI_STACK_TRACE=1, a failure prints its traceback."""

import asyncio
import hashlib
import importlib.metadata
import importlib.util
import inspect
import math
import os
import re
import struct
import subprocess
import sys
import time
import traceback
import uuid

HOST, PORT, URL = "", 0, ""
RUN = "r" + uuid.uuid4().hex[:8]  # part of every name, so that runs do not share keys
DIMS = 64
SCENARIOS = {}


def scenario(library, needs="core", redis_py=range(5, 100)):
    """`redis_py`: the major versions of redis-py with which the library works at all, on any server."""

    def register(function):
        SCENARIOS[function.__name__] = (function, library, needs, redis_py)
        return function

    return register


def same(got, wanted):
    if got != wanted:
        raise AssertionError(f"wanted {wanted!r}, got {got!r}")


def embed(text, **_):
    """A bag of hashed words, of length one: texts that share words are near each other."""
    vector = [0.0] * DIMS
    for word in re.findall(r"\w+", text.lower()) or [""]:
        digest = hashlib.sha256(word.encode()).digest()
        for at in range(0, 8, 2):
            vector[digest[at] % DIMS] += 1.0 if digest[at + 1] & 1 else -1.0
    length = math.sqrt(sum(x * x for x in vector)) or 1.0
    return [x / length for x in vector]


QUESTION = "what is the capital of France"
REWORDED = "what is the capital of France please"
UNRELATED = "bake sourdough bread tonight"
DOCS = [
    ("cats purr and chase mice", "pets", 2020),
    ("dogs bark and chase balls", "pets", 2022),
    ("rockets burn fuel to reach orbit", "space-flight", 2024),
]


def lc_embeddings():
    from langchain_core.embeddings import Embeddings

    class Hashed(Embeddings):
        def embed_documents(self, texts):
            return [embed(text) for text in texts]

        def embed_query(self, text):
            return embed(text)

    return Hashed()


def vl_vectorizer():
    from redisvl.utils.vectorize import CustomVectorizer

    return CustomVectorizer(embed)


def until(condition, seconds=5):
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            raise AssertionError("the condition did not become true")
        time.sleep(0.05)


async def auntil(condition, seconds=5):
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            raise AssertionError("the condition did not become true")
        await asyncio.sleep(0.05)


# ---------------------------------------------------------------------------------------------------------------- clients


@scenario("redis")
def redispy_default():
    import redis

    for options in ({}, {"protocol": 2}, {"protocol": 3}):
        r = redis.Redis(HOST, PORT, decode_responses=True, client_name="probe", **options)
        key = f"{RUN}:{options.get('protocol')}"
        r.hset(key, mapping={"a": 1, "b": 2})
        same(r.hgetall(key), {"a": "1", "b": "2"})
        same(r.hexpire(key, 100, "a"), [1])
        same(r.pipeline().incr(key + "n").expire(key + "n", 60).execute(), [1, True])
        with r.lock(key + "lock", timeout=5):
            same(r.lock(key + "lock").acquire(blocking=False), False)
        same(r.client_info()["name"], "probe")
        assert "redis_version" in r.info()


@scenario("redis")
def redispy_client_cache():
    import redis
    from redis.cache import CacheConfig

    cached = redis.Redis(HOST, PORT, protocol=3, cache_config=CacheConfig(), decode_responses=True)
    other = redis.Redis(HOST, PORT)
    other.set(RUN, "old")
    same(cached.get(RUN), "old")
    same(cached.get_cache().size, 1)
    other.set(RUN, "new")
    until(lambda: cached.get(RUN) == "new")


@scenario("redis", "topology", redis_py=range(7, 100))
def redispy_cluster():
    import redis

    r = redis.RedisCluster(HOST, PORT, decode_responses=True)
    values = {f"{RUN}:{n}": str(n) for n in range(20)}
    r.mset_nonatomic(values)
    same(r.mget_nonatomic(list(values)), list(values.values()))
    same(sorted(r.scan_iter(f"{RUN}:*")), sorted(values))
    same(r.pipeline(transaction=True).incr(f"{{{RUN}}}a").incr(f"{{{RUN}}}b").execute(), [1, 1])
    same(r.register_script("return redis.call('get', KEYS[1])")([f"{RUN}:3"]), "3")

    async def also_async():
        async with redis.asyncio.RedisCluster(HOST, PORT, decode_responses=True) as a:
            same(await a.get(f"{RUN}:4"), "4")

    asyncio.run(also_async())


@scenario("redis", "topology")
def redispy_sentinel():
    from redis.sentinel import Sentinel

    sentinel = Sentinel([(HOST, PORT)], socket_timeout=5)
    sentinel.master_for("mymaster").set(RUN, "x")
    same(sentinel.slave_for("mymaster").get(RUN), b"x")


async def glide_round(client, batch):
    from glide import Script

    await client.set(f"{{{RUN}}}k", "v")
    same(await client.get(f"{{{RUN}}}k"), b"v")
    same(await client.exec(batch.incr(f"{{{RUN}}}n").get(f"{{{RUN}}}k"), raise_on_error=True), [1, b"v"])
    same(await client.invoke_script(Script("return redis.call('get', KEYS[1])"), keys=[f"{{{RUN}}}k"]), b"v")
    await client.mset({f"{RUN}:{n}": str(n) for n in range(5)})
    same(await client.mget([f"{RUN}:1", f"{RUN}:4"]), [b"1", b"4"])


@scenario("glide")
async def glide_standalone():
    from glide import Batch, GlideClient, GlideClientConfiguration, NodeAddress

    client = await GlideClient.create(GlideClientConfiguration([NodeAddress(HOST, PORT)], request_timeout=5000))
    await glide_round(client, Batch(is_atomic=True))
    await client.close()


@scenario("glide", "topology")
async def glide_cluster():
    from glide import ClusterBatch, ClusterScanCursor, GlideClusterClient, GlideClusterClientConfiguration, NodeAddress

    client = await GlideClusterClient.create(GlideClusterClientConfiguration([NodeAddress(HOST, PORT)], request_timeout=5000))
    await glide_round(client, ClusterBatch(is_atomic=True))
    cursor, found = ClusterScanCursor(), set()
    while not cursor.is_finished():
        cursor, keys = await client.scan(cursor, match=f"{RUN}:*", count=1000)
        found.update(keys)
    same(len(found), 5)
    await client.close()


# ---------------------------------------------------------------------------------------------------------------- LiteLLM


def lite():
    import litellm

    def embedding(model, input, **_):
        text = input if isinstance(input, str) else input[0]
        return litellm.EmbeddingResponse(data=[{"object": "embedding", "index": 0, "embedding": embed(text)}])

    async def aembedding(model, input, **_):
        return embedding(model, input)

    litellm.embedding, litellm.aembedding = embedding, aembedding
    return litellm


def lite_ask(litellm, question, answer):
    reply = litellm.completion(model="gpt-4o-mini", messages=[{"role": "user", "content": question}], mock_response=answer, caching=True)
    return reply.choices[0].message.content


@scenario("litellm")
async def litellm_cache():
    litellm = lite()
    litellm.cache = litellm.Cache(type="redis", host=HOST, port=PORT, namespace=RUN, ttl=60)
    same(lite_ask(litellm, QUESTION, "first"), "first")
    await auntil(lambda: lite_ask(litellm, QUESTION, "first") and litellm.cache.cache.redis_client.keys(RUN + "*"))
    same(lite_ask(litellm, QUESTION, "second"), "first")
    store = litellm.cache.cache
    same(await store.async_increment("spend", 0.25, ttl=60), 0.25)
    same(await store.async_increment("spend", 0.5, ttl=60), 0.75)
    await store.async_rpush("queue", ["a", "b"])
    same(await store.async_lpop("queue", count=2), ["a", "b"])
    await store.async_set_cache_pipeline([("x", 1), ("y", 2)], ttl=60)
    same(await store.async_batch_get_cache(["x", "y"]), {"x": 1, "y": 2})
    assert store.info() and store.client_list()


@scenario("litellm")
async def litellm_router_limits():
    litellm = lite()

    def gateway():
        deployment = {"model": "gpt-4o-mini", "api_key": "none", "mock_response": "hi", "rpm": 3}
        models = [{"model_name": "chat", "litellm_params": deployment, "model_info": {"id": RUN}}]
        return litellm.Router(
            models, redis_host=HOST, redis_port=PORT, routing_strategy="usage-based-routing-v2", enable_pre_call_checks=True, num_retries=0
        )

    one, two = gateway(), gateway()
    if time.time() % 60 > 50:  # the limit counts by the minute of the clock
        await asyncio.sleep(61 - time.time() % 60)
    served = []
    for router in (one, one, one, one, two, two):
        try:
            await router.acompletion("chat", [{"role": "user", "content": "hello"}])
            served.append(router is one)
        except litellm.RateLimitError:
            pass
        await asyncio.sleep(0.7)  # counters are sent in the background
    assert 2 <= len(served) <= 3 and all(served), f"the second gateway did not see what the first had used: {served}"


def lite_semantic(kind):
    litellm = lite()
    name = {"redis-semantic": "redis_semantic_cache_index_name", "valkey-semantic": "valkey_semantic_cache_index_name"}[kind]
    litellm.cache = litellm.Cache(type=kind, redis_url=URL, similarity_threshold=0.8, **{name: RUN})
    store, asked = litellm.cache.cache, [{"role": "user", "content": QUESTION}]
    store.set_cache("probe", {"answer": 1}, messages=asked)  # a completion would hide the cache's errors
    same(store.get_cache("probe", messages=asked), {"answer": 1})
    same(lite_ask(litellm, QUESTION, "Paris"), "Paris")
    time.sleep(0.5)
    same(lite_ask(litellm, REWORDED, "missed"), "Paris")
    same(lite_ask(litellm, UNRELATED, "missed"), "missed")


@scenario("litellm", "search")
def litellm_semantic():
    lite_semantic("redis-semantic")


@scenario("litellm", "search", redis_py=[5])
def litellm_valkey_semantic():
    lite_semantic("valkey-semantic")


# -------------------------------------------------------------------------------------------------------------- LangChain


def lc_model(cache):
    from langchain_core.language_models import FakeListLLM

    return FakeListLLM(responses=["first", "second", "third"], cache=cache)


@scenario("langchain_redis", "json")
def langchain_cache():
    from langchain_redis import RedisCache

    cache = RedisCache(URL, ttl=60, prefix=RUN)
    model = lc_model(cache)
    same([model.invoke(QUESTION), model.invoke(QUESTION)], ["first", "first"])
    cache.clear()
    same(model.invoke(QUESTION), "second")


@scenario("langchain_redis", "search")
def langchain_semantic_cache():
    from langchain_redis import RedisSemanticCache

    cache = RedisSemanticCache(lc_embeddings(), URL, distance_threshold=0.2, ttl=60, name=RUN, prefix=RUN)
    model = lc_model(cache)
    same([model.invoke(text) for text in (QUESTION, REWORDED, UNRELATED)], ["first", "first", "second"])
    cache.clear()
    same(model.invoke(QUESTION), "third")


@scenario("langchain_redis", "json+search", redis_py=range(5, 8))
def langchain_chat_history():
    from langchain_redis import RedisChatMessageHistory

    def history(session):
        return RedisChatMessageHistory(session, URL, key_prefix=RUN + ":", index_name=RUN, ttl=60)

    mine, theirs = history("user-1@example.org"), history("user-2")
    mine.add_user_message("where are my invoices")
    mine.add_ai_message("under billing")
    theirs.add_user_message("hello")
    same([m.content for m in history("user-1@example.org").messages], ["where are my invoices", "under billing"])
    same(len(mine), 2)
    same([m["content"] for m in mine.search_messages("invoice")], ["where are my invoices"])
    mine.clear()
    same((len(mine), len(theirs)), (0, 1))


def lc_vector_store(storage):
    from langchain_redis import RedisConfig, RedisVectorStore
    from redisvl.query.filter import Num, Tag

    schema = [{"name": "topic", "type": "tag"}, {"name": "year", "type": "numeric"}]
    config = RedisConfig(index_name=RUN, redis_url=URL, storage_type=storage, metadata_schema=schema)
    store = RedisVectorStore(lc_embeddings(), config)
    store.add_texts([d[0] for d in DOCS], [{"topic": d[1], "year": d[2]} for d in DOCS], keys=["a", "b", "c"])

    def texts(documents):
        return [d.page_content for d in documents]

    same(texts(store.similarity_search("cats purr", k=1)), [DOCS[0][0]])
    same(texts(store.similarity_search("cats purr", k=3, filter=(Tag("topic") == "pets") & (Num("year") > 2021))), [DOCS[1][0]])
    assert store.similarity_search_with_score(DOCS[2][0], k=1)[0][1] < 1e-4
    same(texts(store.similarity_search(DOCS[2][0], k=3, distance_threshold=0.1)), [DOCS[2][0]])
    same(len(store.max_marginal_relevance_search("chase", k=2, fetch_k=3)), 2)
    same(texts(store.get_by_ids(["b"])), [DOCS[1][0]])
    store.delete(["a"])
    same(len(RedisVectorStore.from_existing_index(RUN, lc_embeddings(), redis_url=URL).index.query(vl_all())), 2)
    store.index.delete(drop=True)


def vl_all():
    from redisvl.query import FilterQuery

    return FilterQuery("*")


@scenario("langchain_redis", "search")
def langchain_vector_store():
    lc_vector_store("hash")


@scenario("langchain_redis", "json+search")
def langchain_vector_store_json():
    lc_vector_store("json")


# -------------------------------------------------------------------------------------------------------------- LangGraph


def approval_graph(checkpointer):
    import operator
    from typing import Annotated, TypedDict

    from langgraph.graph import START, StateGraph
    from langgraph.types import interrupt

    class State(TypedDict):
        steps: Annotated[list, operator.add]

    graph = StateGraph(State)
    graph.add_node("plan", lambda state: {"steps": ["plan \u00e9\U0001f600"]})
    graph.add_node("approve", lambda state: {"steps": [interrupt("may I?")]})
    graph.add_edge(START, "plan")
    graph.add_edge("plan", "approve")
    return graph.compile(checkpointer=checkpointer)


THREAD = {"configurable": {"thread_id": f"{RUN}-user:1"}}
STEPS = ["go", "plan \u00e9\U0001f600", "yes"]


@scenario("langgraph.checkpoint.redis", "json+search")
def langgraph_checkpoint():
    from langgraph.checkpoint.redis import RedisSaver
    from langgraph.types import Command

    with RedisSaver.from_conn_string(URL, ttl={"default_ttl": 5, "refresh_on_read": True}) as saver:
        saver.setup()
        assert "__interrupt__" in approval_graph(saver).invoke({"steps": ["go"]}, THREAD)
    with RedisSaver.from_conn_string(URL) as saver:
        saver.setup()
        graph = approval_graph(saver)
        same(graph.invoke(Command(resume="yes"), THREAD)["steps"], STEPS)
        history = list(graph.get_state_history(THREAD))
        same([state.metadata["step"] for state in history], [2, 1, 0, -1])
        same(graph.get_state(history[2].config).values["steps"], ["go"])
        same(len(list(saver.list(THREAD, filter={"source": "loop"}))), 3)
        same(len(list(saver.list(THREAD, filter={"step": 1}))), 1)
        saver.delete_thread(THREAD["configurable"]["thread_id"])
        same(saver.get_tuple(THREAD), None)


@scenario("langgraph.checkpoint.redis", "json+search")
async def langgraph_checkpoint_async():
    from langgraph.checkpoint.redis import AsyncRedisSaver, AsyncShallowRedisSaver
    from langgraph.types import Command

    for kind, kept in ((AsyncRedisSaver, 4), (AsyncShallowRedisSaver, 1)):
        async with kind.from_conn_string(URL) as saver:
            await saver.asetup()
            graph, thread = approval_graph(saver), {"configurable": {"thread_id": f"{RUN}-{kept}"}}
            await graph.ainvoke({"steps": ["go"]}, thread)
            same((await graph.ainvoke(Command(resume="yes"), thread))["steps"], STEPS)
            same(len([state async for state in graph.aget_state_history(thread)]), kept)


@scenario("langgraph.store.redis", "json+search")
def langgraph_store():
    from langgraph.store.redis import RedisStore

    with RedisStore.from_conn_string(URL, index={"dims": DIMS, "embed": lc_embeddings(), "fields": ["text"]}) as store:
        store.setup()
        space = (RUN, "user-1", "memories")
        for n, (text, topic, year) in enumerate(DOCS):
            store.put(space, f"m-{n}", {"text": text, "topic": topic, "year": year})
        store.put((RUN, "user-2", "memories"), "m-0", {"text": "cats purr"})
        same(store.get(space, "m-1").value["year"], 2022)
        same([item.key for item in store.search(space, query="rockets reach orbit", limit=1)], ["m-2"])
        same(sorted(item.key for item in store.search((RUN, "user-1"), filter={"topic": "pets"})), ["m-0", "m-1"])
        same(store.list_namespaces(prefix=(RUN,)), [space, (RUN, "user-2", "memories")])
        store.delete(space, "m-1")
        same(store.get(space, "m-1"), None)


# ---------------------------------------------------------------------------------------------------------------- RedisVL

REDISVL = "redisvl.extensions.cache"  # which the old release that LlamaIndex pins does not have


@scenario(REDISVL)
def redisvl_embeddings_cache():
    from redisvl.extensions.cache.embeddings import EmbeddingsCache

    cache = EmbeddingsCache(RUN, ttl=60, redis_url=URL)
    cache.set(QUESTION, "hashed", embed(QUESTION))
    same(cache.get(QUESTION, "hashed")["embedding"], embed(QUESTION))
    cache.clear()
    same(cache.exists(QUESTION, "hashed"), False)


@scenario(REDISVL, "search")
def redisvl_semantic_cache():
    from redisvl.extensions.cache.llm import SemanticCache
    from redisvl.query.filter import Tag

    def opened():
        fields = [{"name": "tenant", "type": "tag"}]
        return SemanticCache(RUN, distance_threshold=0.2, ttl=60, vectorizer=vl_vectorizer(), filterable_fields=fields, redis_url=URL)

    opened().store(QUESTION, "Paris", metadata={"model": "m"}, filters={"tenant": "acme-1"})
    cache = opened()  # a second process holds its schema against FT.INFO
    same([hit["response"] for hit in cache.check(REWORDED, filter_expression=Tag("tenant") == "acme-1")], ["Paris"])
    same(cache.check(REWORDED, filter_expression=Tag("tenant") == "other"), [])
    same(cache.check(UNRELATED), [])
    cache.delete()


def vl_index(storage, algorithm):
    import numpy
    from redisvl.index import SearchIndex

    fields = [
        {"name": "text", "type": "text"},
        {"name": "topic", "type": "tag"},
        {"name": "year", "type": "numeric", "attrs": {"sortable": True}},
        {"name": "vector", "type": "vector", "attrs": {"dims": DIMS, "algorithm": algorithm, "distance_metric": "cosine", "datatype": "float32"}},
    ]
    name = RUN + storage
    index = SearchIndex.from_dict({"index": {"name": name, "prefix": name, "storage_type": storage}, "fields": fields}, redis_url=URL)
    index.create()
    pack = (lambda v: v) if storage == "json" else (lambda v: numpy.array(v, "float32").tobytes())
    index.load([{"text": text, "topic": topic, "year": year, "vector": pack(embed(text))} for text, topic, year in DOCS])
    return index


def years(rows):
    return [int(row["year"]) for row in rows]


@scenario(REDISVL, "json+search")
def redisvl_index():
    from redisvl.index import SearchIndex
    from redisvl.query import CountQuery, FilterQuery, VectorQuery, VectorRangeQuery
    from redisvl.query.filter import Num, Tag

    for storage, algorithm in (("hash", "hnsw"), ("json", "flat")):
        index = vl_index(storage, algorithm)
        same(years(index.query(VectorQuery(embed("cats purr"), "vector", ["year"], num_results=1))), [2020])
        same(years(index.query(VectorQuery(embed("cats purr"), "vector", ["year"], Tag("topic") != "pets"))), [2024])
        same(years(index.query(VectorRangeQuery(embed(DOCS[1][0]), "vector", ["year"], distance_threshold=0.1))), [2022])
        either = (Tag("topic") == ["space-flight", "none"]) | (Num("year") < 2021)
        same(years(index.query(FilterQuery(either, ["year"], sort_by="year"))), [2020, 2024])
        same(index.query(CountQuery(Num("year").between(2020, 2022))), 2)
        same(int(index.info()["num_docs"]), 3)
        same(SearchIndex.from_existing(index.name, redis_url=URL).schema.to_dict(), index.schema.to_dict())
        same(index.clear(), 3)
        index.delete()
        same(index.exists(), False)


@scenario(REDISVL, "search+fulltext")
def redisvl_full_text():
    from redisvl.query import AggregateHybridQuery, FilterQuery, TextQuery
    from redisvl.query.filter import Text

    index = vl_index("hash", "flat")
    same(years(index.query(FilterQuery(Text("text") % "rock*", ["year"]))), [2024])
    same(years(index.query(FilterQuery(Text("text") == "chase mice", ["year"]))), [2020])
    same(years(index.query(TextQuery("barking dogs chase", "text", text_scorer="BM25", return_fields=["year"], stopwords=None))), [2022, 2020])
    hybrid = AggregateHybridQuery("dogs", "text", embed("dogs bark"), "vector", text_scorer="BM25", return_fields=["year"], stopwords=None)
    same(years(index.query(hybrid))[0], 2022)
    index.delete()


@scenario(REDISVL, "search+fulltext")
def redisvl_stop_word_filter():
    """Stop words are not indexed, so a filter on the tenant "Will" or "IT" matches nothing. It must not match the other tenants."""
    from redisvl.index import SearchIndex
    from redisvl.query import CountQuery, FilterQuery
    from redisvl.query.filter import Tag, Text

    fields = [{"name": "tenant", "type": "text"}, {"name": "kind", "type": "tag"}]
    index = SearchIndex.from_dict({"index": {"name": RUN, "prefix": RUN}, "fields": fields}, redis_url=URL)
    index.create()
    index.load([{"tenant": tenant, "kind": "report"} for tenant in ("Will", "IT", "Alice", "Sales")])
    reports = Tag("kind") == "report"

    def tenants(condition):
        return sorted(row["tenant"] for row in index.query(FilterQuery(condition, ["tenant"])))

    for name in ("Will", "IT"):
        for condition in ((Text("tenant") == name) & reports, reports & (Text("tenant") % name)):
            same((tenants(condition), index.query(CountQuery(condition))), ([], 0))
            index.drop_by_filter(condition)
    index.drop_by_filter((Text("tenant") == "Sales") & reports)
    same(tenants(reports), ["Alice", "IT", "Will"])
    index.delete()


@scenario(REDISVL, "search")
def redisvl_message_history():
    from redisvl.extensions.message_history import MessageHistory, SemanticMessageHistory

    plain = MessageHistory(RUN + "p", session_tag="s-1", redis_url=URL)
    semantic = SemanticMessageHistory(RUN + "s", session_tag="s-1", vectorizer=vl_vectorizer(), redis_url=URL)
    for history in (plain, semantic):
        for role, text in (("user", QUESTION), ("assistant", "Paris"), ("user", UNRELATED)):
            history.add_message({"role": role, "content": text})
        same(history.get_recent(top_k=2, as_text=True), ["Paris", UNRELATED])
    same(semantic.get_relevant(REWORDED, as_text=True), [QUESTION])
    plain.drop()
    same(len(plain.messages), 2)
    plain.delete()
    semantic.delete()


@scenario(REDISVL, "json+search+aggregate")
def redisvl_router():
    from redisvl.extensions.router import Route, SemanticRouter

    routes = [Route(name=name, references=[d[0] for d in DOCS if d[1] == name], distance_threshold=0.6) for name in ("pets", "space-flight")]
    router = SemanticRouter(RUN, routes, vectorizer=vl_vectorizer(), redis_url=URL)
    same(router("rockets reach orbit").name, "space-flight")
    same(router(UNRELATED).name, None)
    router.delete()


# ------------------------------------------------------------------------------------------------------------- LlamaIndex


@scenario("llama_index.storage.kvstore.redis")
def llama_kvstore():
    from llama_index.storage.kvstore.redis import RedisKVStore

    store = RedisKVStore(redis_uri=URL)
    store.put_all([("a", {"n": 1}), ("b", {"n": 2})], collection=RUN)
    same(store.get("a", RUN), {"n": 1})
    same(store.delete("a", RUN), True)
    same(store.get_all(RUN), {"b": {"n": 2}})


@scenario("llama_index.storage.chat_store.redis")
def llama_chat_store():
    """Needs no module, but `cluster_enabled:0` in INFO: with 1 it turns to a cluster client, and its constructor raises."""
    from llama_index.core.llms import ChatMessage
    from llama_index.storage.chat_store.redis import RedisChatStore

    store = RedisChatStore(redis_url=URL, ttl=60)
    store.set_messages(RUN, [ChatMessage(role="user", content=text) for text in "abc"])
    store.add_message(RUN, ChatMessage(role="assistant", content="d"))
    same([m.content for m in store.get_messages(RUN)], ["a", "b", "c", "d"])
    store.delete_last_message(RUN)
    same(len(store.get_messages(RUN)), 3)


@scenario("llama_index.vector_stores.redis", "search")
def llama_vector_store():
    from llama_index.core.schema import NodeRelationship, RelatedNodeInfo, TextNode
    from llama_index.core.vector_stores import MetadataFilter, MetadataFilters, VectorStoreQuery
    from llama_index.vector_stores.redis import RedisVectorStore
    from redisvl.schema import IndexSchema

    fields = [{"name": name, "type": "tag"} for name in ("id", "doc_id", "topic")]
    fields += [{"name": "text", "type": "text"}, {"name": "year", "type": "numeric"}]
    fields += [{"name": "vector", "type": "vector", "attrs": {"dims": DIMS, "algorithm": "flat", "distance_metric": "cosine"}}]
    store = RedisVectorStore(IndexSchema.from_dict({"index": {"name": RUN, "prefix": RUN}, "fields": fields}), redis_url=URL)
    store.add(
        [
            TextNode(
                id_=f"n-{year}",
                text=text,
                embedding=embed(text),
                metadata={"topic": topic, "year": year},
                relationships={NodeRelationship.SOURCE: RelatedNodeInfo(node_id=f"doc-{year}")},
            )
            for text, topic, year in DOCS
        ]
    )

    def nearest(**more):
        return [node.text for node in store.query(VectorStoreQuery(embed("cats purr and chase"), similarity_top_k=1, **more)).nodes]

    same(nearest(), [DOCS[0][0]])
    filters = [MetadataFilter(key="topic", value="pets"), MetadataFilter(key="year", value=2021, operator=">")]
    same(nearest(filters=MetadataFilters(filters=filters)), [DOCS[1][0]])
    store.delete("doc-2020")
    same(nearest(), [DOCS[1][0]])
    store.delete_index()


# ------------------------------------------------------------------------------------------------- agents and their memory


@scenario("agents")
async def openai_agents_session():
    from agents.extensions.memory import RedisSession

    session = RedisSession.from_url(RUN, url=URL, ttl=60)
    items = [{"role": "user", "content": text} for text in "abc"]
    await session.add_items(items)
    same(await session.get_items(limit=2), items[1:])
    same(await session.pop_item(), items[2])
    await session.clear_session()
    same(await session.get_items(), [])
    await session.close()


def mem0_round(store):
    payloads = [
        {"data": text, "hash": str(year), "user_id": "user-1" if topic == "pets" else "user-2", "created_at": f"{year}-01-01T00:00:00+00:00"}
        for text, topic, year in DOCS
    ]
    store.insert([embed(d[0]) for d in DOCS], payloads, ["a", "b", "c"])
    same([hit.id for hit in store.search("", embed("dogs bark"), 1, {"user_id": "user-1"})], ["b"])
    same(store.get("c").payload["data"], DOCS[2][0])
    same(sorted(hit.id for hit in store.list({"user_id": "user-1"}, 10)[0]), ["a", "b"])
    store.delete("b")
    same([hit.id for hit in store.search("", embed("dogs bark"), 5, {"user_id": "user-1"})], ["a"])


@scenario("mem0", "search+fulltext", redis_py=[5])
def mem0_redis():
    from mem0.vector_stores.redis import RedisDB

    store = RedisDB(URL, RUN, DIMS)
    mem0_round(store)
    same([hit.id for hit in store.keyword_search("rocket fuel", 5, {"user_id": "user-2"})], ["c"])  # Memory.search does both
    store.delete_col()


@scenario("mem0", "search")
def mem0_valkey():
    """This store lists keys with KNN and a vector of zeros, and sends neither DIALECT nor SORTBY."""
    from mem0.vector_stores.valkey import ValkeyDB

    store = ValkeyDB(URL, RUN, DIMS)
    mem0_round(store)
    store.delete_col()


# ------------------------------------------------------------------------------------------------------ the web and queues


def web_client(app):
    import httpx

    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app")


@scenario("fastapi_limiter")
async def fastapi_limiter():
    import redis.asyncio
    from fastapi import Depends, FastAPI
    from fastapi_limiter.depends import RateLimiter
    from pyrate_limiter import Duration, Limiter, Rate, RedisBucket

    bucket = await RedisBucket.init([Rate(3, Duration.MINUTE)], redis.asyncio.from_url(URL), RUN)
    app = FastAPI()
    app.get("/", dependencies=[Depends(RateLimiter(Limiter(bucket)))])(lambda: "hi")
    async with web_client(app) as web:
        same([(await web.get("/")).status_code for _ in range(5)], [200, 200, 200, 429, 429])


@scenario("fastapi_cache")
async def fastapi_cache2():
    import redis.asyncio
    from fastapi import FastAPI
    from fastapi_cache import FastAPICache
    from fastapi_cache.backends.redis import RedisBackend
    from fastapi_cache.decorator import cache

    FastAPICache.init(RedisBackend(redis.asyncio.from_url(URL)), prefix=RUN)
    app, calls = FastAPI(), []

    @app.get("/")
    @cache(expire=60, namespace="pages")
    async def page():
        calls.append(1)
        return len(calls)

    async with web_client(app) as web:
        same([(await web.get("/")).json() for _ in range(2)], [1, 1])
        await FastAPICache.clear("pages")
        same((await web.get("/")).json(), 2)


@scenario("taskiq_redis")
async def taskiq_redis():
    from taskiq.api import run_receiver_task
    from taskiq_redis import ListQueueBroker, PubSubBroker, RedisAsyncResultBackend, RedisStreamBroker

    async def double(n):
        return 2 * n

    for kind in (RedisStreamBroker, ListQueueBroker, PubSubBroker):
        broker = kind(URL, queue_name=RUN + kind.__name__).with_result_backend(RedisAsyncResultBackend(URL, result_ex_time=60))
        task = broker.register_task(double, task_name="double")
        await broker.startup()
        worker = asyncio.create_task(run_receiver_task(broker))
        await asyncio.sleep(0.5)
        jobs = [await task.kiq(n) for n in range(5)]
        same([(await job.wait_result(timeout=10)).return_value for job in jobs], [0, 2, 4, 6, 8])
        worker.cancel()


@scenario("saq")
async def saq():
    from saq import Queue, Worker

    async def flaky(context, *, n):
        if context["job"].attempts < 2:
            raise RuntimeError("once more")
        return 2 * n

    queue = Queue.from_url(URL, name=RUN)
    # A worker's first sweep can abort a job that it has just dequeued, also on Redis. This call holds the sweep lock for a minute.
    await queue.sweep()
    worker = Worker(queue, [("flaky", flaky)], concurrency=2)
    running = asyncio.create_task(worker.start())
    same(await queue.map("flaky", [{"n": n} for n in range(4)], timeout=15, retries=3), [0, 2, 4, 6])
    same(await queue.apply("flaky", n=5, retries=3, timeout=15, scheduled=int(time.time()) + 1), 10)
    same((await queue.info())["queued"], 0)
    running.cancel()


@scenario("socketio")
async def python_socketio():
    import socketio
    from aiohttp import web

    server = socketio.AsyncServer(async_mode="aiohttp", client_manager=socketio.AsyncRedisManager(URL, channel=RUN))
    app = web.Application()
    server.attach(app)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    browser, heard = socketio.AsyncClient(), []
    browser.on("token", heard.append)
    await browser.connect(f"http://127.0.0.1:{runner.addresses[0][1]}", transports=["websocket"])
    await asyncio.sleep(0.5)
    elsewhere = socketio.RedisManager(URL, channel=RUN, write_only=True)
    for n in range(20):
        elsewhere.emit("token", n)
    await auntil(lambda: len(heard) == 20)
    same(heard, list(range(20)))


# --------------------------------------------------------------------------------------------------------------- Redis OM


@scenario("redis_om")
def redis_om_plain():
    from redis_om import HashModel

    class Plain(HashModel, index=True):
        name: str

        class Meta:
            global_key_prefix = RUN

    same(Plain.get(Plain(name="a").save().pk).name, "a")


@scenario("redis_om", "json+search")
def redis_om_find():
    from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel
    from redis_om.model.migrations.schema.legacy_migrator import SchemaDetector

    class Key(HashModel, index=True):
        owner: str = Field(index=True)
        quota: int = Field(index=True, sortable=True)

        class Meta:
            global_key_prefix = RUN

    class Plan(EmbeddedJsonModel, index=True):
        tier: str = Field(index=True)

    class Account(JsonModel, index=True):
        email: str = Field(index=True)
        balance: float = Field(index=True, sortable=True)
        models: list[str] = Field(index=True)
        notes: str = Field(index=True, full_text_search=True)
        plan: Plan

        class Meta:
            global_key_prefix = RUN

    SchemaDetector().run()
    for n in range(3):
        Key(owner=f"user-{n % 2}", quota=n).save()
        Account(email=f"u{n}@example.org", balance=n + 0.5, models=["small", f"m{n}"], notes=DOCS[n][0], plan=Plan(tier="pro" if n else "free")).save()
    same([key.quota for key in Key.find(Key.owner == "user-0").sort_by("-quota").all()], [2, 0])
    same(Account.find(Account.email == "u1@example.org").first().balance, 1.5)
    same([a.balance for a in Account.find((Account.plan.tier == "pro") & (Account.balance > 2)).all()], [2.5])
    same(Account.find(Account.models << ["m0", "m2"]).count(), 2)
    same(Account.find(~(Account.plan.tier == "pro")).count(), 1)
    same(Account.find(Account.notes % "rockets").count(), 1)


@scenario("redis_om", "json+search")
def redis_om_filters_and_vectors():
    from redis_om import Field, JsonModel, KNNExpression, VectorFieldOptions
    from redis_om.model.migrations.schema.legacy_migrator import SchemaDetector

    options = VectorFieldOptions.flat(VectorFieldOptions.TYPE.FLOAT32, DIMS, VectorFieldOptions.DISTANCE_METRIC.COSINE)

    class Note(JsonModel, index=True):
        text: str = Field(index=True, full_text_search=True)
        topic: str = Field(index=True)
        year: int = Field(index=True, sortable=True)
        draft: bool = Field(index=True)
        vector: list[float] = Field(index=True, vector_options=options)
        distance: float | None = None

        class Meta:
            global_key_prefix = RUN

    def found(*conditions):
        return [note.year for note in Note.find(*conditions).sort_by("year").all()]

    SchemaDetector().run()
    Note.add([Note(text=text, topic=topic, year=year, draft=year == 2022, vector=embed(text)) for text, topic, year in DOCS])
    same(found((Note.topic == "space-flight") | (Note.draft == True)), [2022, 2024])
    same(found((Note.text % "chasing") & ~(Note.year < 2021)), [2022])
    same(found(Note.topic != "space-flight", Note.year >> [2022, 2023]), [2020])
    same(found(Note.year << [2020, 2024]), [2020, 2024])
    for condition in (Note.topic.startswith("space-"), Note.topic.endswith("flight"), Note.topic.contains("ce-fl")):
        same(found(condition), [2024])
    nearest = KNNExpression(3, Note.vector, Note.distance, struct.pack(f"<{DIMS}f", *embed("dogs bark")))
    same([note.year for note in Note.find(Note.topic == "pets", knn=nearest).all()], [2022, 2020])
    Note.find(Note.year == 2020).update(topic="cats")
    Note.find(Note.topic == "pets").delete()
    same(found(), [2020, 2024])


# ----------------------------------------------------------------------------------------------------------------- runner


def installed(module):
    try:
        return importlib.util.find_spec(module) is not None
    except ImportError:
        return False


def run_here(name):
    """In the scenario's own process. Ends at once, for several of these libraries leave threads behind."""
    status = 0
    try:
        function = SCENARIOS[name][0]
        if inspect.iscoroutinefunction(function):
            asyncio.new_event_loop().run_until_complete(function())
        else:
            function()
    except BaseException as error:
        traceback.print_exc()
        print("\nWHY", " ".join(f"{type(error).__name__}: {error}".split())[:300])
        status = 1
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


def main(arguments):
    global HOST, PORT, URL
    if arguments == ["--list"]:
        for name, (_, library, needs, _) in SCENARIOS.items():
            print(f"{name:30} {needs:24} {library}")
        return 0
    if len(arguments) < 2 or any(name not in SCENARIOS for name in arguments[2:]):
        print(__doc__)
        return 2
    HOST, PORT = arguments[0], int(arguments[1])
    URL = f"redis://{HOST}:{PORT}"
    if os.environ.get("AI_STACK_CHILD"):
        run_here(arguments[2])
    quiet = {"LITELLM_LOCAL_MODEL_COST_MAP": "True", "MEM0_TELEMETRY": "False", "OPENAI_AGENTS_DISABLE_TRACING": "1", "DO_NOT_TRACK": "1"}
    environment = {**os.environ, **quiet, "AI_STACK_CHILD": "1", "REDIS_OM_URL": URL}
    passed = failed = skipped = 0
    major = int(importlib.metadata.version("redis").split(".")[0])
    for name in arguments[2:] or SCENARIOS:
        _, library, _, redis_py = SCENARIOS[name]
        if not installed(library) or major not in redis_py:
            print(f"skip {name}: " + (f"not with redis-py {major}" if installed(library) else f"{library} is not installed"), flush=True)
            skipped += 1
            continue
        try:
            done = subprocess.run([sys.executable, __file__, *arguments[:2], name], env=environment, capture_output=True, text=True, timeout=120)
            why = done.returncode and (re.findall(r"^WHY (.*)", done.stdout, re.M) or [f"ended with {done.returncode}"])[-1]
            if why and os.environ.get("AI_STACK_TRACE"):
                print(done.stderr[-3000:])
        except subprocess.TimeoutExpired:
            why = "no end within 120 s"
        print(f"FAIL {name}: {why}" if why else f"ok {name}", flush=True)
        passed, failed = passed + (not why), failed + bool(why)
    print(f"{passed} passed, {failed} failed" + (f", {skipped} skipped" if skipped else ""))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
