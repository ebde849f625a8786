"""A LangGraph run with checkpoints while the leader is killed again and again."""

import operator
from typing import Annotated, TypedDict

import pytest
import redis
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import END, START, StateGraph
from langgraph.types import Command, interrupt

STEPS_PER_KILL = 8
THREAD = {"configurable": {"thread_id": "run-1"}, "recursion_limit": 1000}


class State(TypedDict):
    steps: Annotated[list, operator.add]


def build_graph(port, on_step, total):
    """Returns a graph that numbers its steps, and waits for approval after each group of steps."""

    def work(state):
        on_step(len(state["steps"]))
        return {"steps": [len(state["steps"])]}

    def after_work(state):
        count = len(state["steps"])
        return END if count == total else "approve" if count % STEPS_PER_KILL == 0 else "work"

    graph = StateGraph(State)
    graph.add_node("work", work).add_node("approve", lambda _: interrupt("continue?") and {})
    graph.add_edge(START, "work").add_edge("approve", "work").add_conditional_edges("work", after_work)
    saver = RedisSaver(redis_client=redis.Redis(port=port))
    saver.setup()
    return graph.compile(checkpointer=saver)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("kills", [2, pytest.param(10, marks=pytest.mark.full)])
def test_run_continues_through_leader_kills_and_loses_no_step(cluster, kills):
    """Each group of steps runs through a follower, and resumes from the checkpoints that another client has written."""
    executed, total = [], kills * STEPS_PER_KILL
    for kill in range(kills):
        leader, follower = cluster.leader(), cluster.followers()[kill % 2]

        def on_step(number):
            executed.append(number)
            if number % STEPS_PER_KILL == STEPS_PER_KILL // 2:
                leader.kill()  # the checkpoint of the previous step may still be in flight

        state = build_graph(follower.port, on_step, total).invoke(Command(resume=True) if kill else {"steps": []}, THREAD)
        assert state["steps"] == list(range((kill + 1) * STEPS_PER_KILL))
        leader.start().wait()
    assert executed == list(range(total))
    for port in cluster.ports:
        history = build_graph(port, None, total).get_state_history(THREAD, limit=1000)
        assert {len(state.values["steps"]) for state in history} == set(range(total + 1))
