"""The clients, which record jobs and use flows."""

import asyncio
import base64
import functools
import json
import math
import secrets
import time
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, NamedTuple, ParamSpec, TypeVar, Unpack, cast

from protobuf.wkt import Duration

from ._connection import LONGEST_WAIT, Connection, Reply, Request
from ._errors import FlowError, RefusedError, RetryableError, UnknownOutcomeError
from ._link import backoff
from ._record import FLOW_PREFIX, RecordOptions, new_record
from ._values import Key, Seconds, flag, scope, seconds, text, to_json
from .v1 import store_pb as pb
from .v1.store_connect import StoreClient, StoreClientSync

_CALL_TIMEOUT = 10.0

_P = ParamSpec("_P")
_T = TypeVar("_T")


class Recorded(NamedTuple):
    """A job that is durable. The two ids are those of `Job`.

    If another job has the unique key, `id` is that job's, and `idempotency_id` names no job.
    """

    id: str
    idempotency_id: str
    already_recorded: bool


class _Calls:
    """The logic of both clients. Only `_send` and `_sleep` wait, so the plain client can run it without an event loop."""

    def __init__(self, url: str, *, token: str | None = None, tenant: Key = None, event_store: str = "", retry_for: Seconds = 20) -> None:
        self._connection = Connection(url, token)
        self._scope = scope(tenant, event_store)
        self._retry_for = seconds("retry_for", retry_for)

    async def _record(self, kind: str, payload: object, **options: Unpack[RecordOptions]) -> Recorded:
        """Records a job. A kind that is new is registered, and then accepts any payload."""
        request = new_record(kind, payload, options, RecordOptions.__optional_keys__)
        request.until_ended = flag("until_ended", options.get("until_ended", False))
        if request.until_ended and not request.unique_key:
            raise ValueError("until_ended needs a unique_key")
        request.scope = self._scope_of(options.get("tenant"), options.get("event_store"))
        request.id_is_random = not request.idempotency_id
        request.idempotency_id = request.idempotency_id or _random_id()
        try:
            reply = await self._call(request, pb.RecordOccurrenceResponse)
        except RefusedError as error:
            if error.type != "unknown_trigger":
                raise
            triggers = [pb.Trigger(id=request.trigger, schema="true")]
            registration = pb.RegisterTriggersRequest(event_store=request.scope.event_store, triggers=triggers, keep_existing=True)
            await self._call(registration, pb.RegisterTriggersResponse)
            reply = await self._call(request, pb.RecordOccurrenceResponse)
        is_own_repeat = request.id_is_random and not request.unique_key
        return Recorded(reply.id, request.idempotency_id, reply.already_recorded and not is_own_repeat)

    async def _start_flow(self, flow: str, input: object, **options: Unpack[RecordOptions]) -> Recorded:
        """Starts a flow, which a Go worker runs. The other methods take the result's `id` as their `flow_id`, or your own id."""
        return await self._record(FLOW_PREFIX + flow, input, **options)

    async def _signal_flow(self, flow: str, flow_id: Key, signal: str, payload: object, *, id: Key = None, tenant: Key = None) -> None:
        """Sends a signal. The same signal and id are sent only once, so in a handler, pass `job.id`."""
        request = pb.SignalFlowRequest(scope=self._scope_of(tenant), flow=flow, flow_id=text("flow_id", flow_id), signal=signal)
        request.signal_id = text("id", id) or _random_id()
        request.payload = to_json(payload)
        await self._call(request, pb.SignalFlowResponse)

    async def _cancel_flow(self, flow: str, flow_id: Key, *, reason: str = "", tenant: Key = None) -> None:
        """Makes a flow undo its steps, and does not wait for that."""
        request = pb.CancelFlowRequest(scope=self._scope_of(tenant), flow=flow, flow_id=text("flow_id", flow_id), reason=reason)
        await self._call(request, pb.CancelFlowResponse)

    async def _wait_for_flow(self, flow: str, flow_id: Key, *, timeout: Seconds | None = None, tenant: Key = None) -> Any:
        """Returns a flow's result as decoded JSON. Raises `FlowError` if it ends without one, and `TimeoutError`."""
        deadline = math.inf if timeout is None else time.monotonic() + seconds("timeout", timeout)
        request = pb.GetFlowResultRequest(scope=self._scope_of(tenant), flow=flow, flow_id=text("flow_id", flow_id))
        while True:
            wait = min(max(deadline - time.monotonic(), 0), LONGEST_WAIT)
            request.wait = Duration.from_seconds(wait)
            reply = await self._call(request, pb.FlowResult, wait, deadline)
            if reply.state == "completed":
                return json.loads(reply.result)
            if reply.state in ("failed", "cancelled"):
                error = FlowError(reply.error, pb.Error(type=reply.state))
                error.error_names = tuple(reply.error_names)
                raise error
            if time.monotonic() >= deadline:
                raise TimeoutError(f"the flow {flow} {flow_id} has not ended yet")
            await self._sleep(0.05)  # a server that stops answers at once

    def _scope_of(self, tenant: Key, event_store: str | None = None) -> pb.Scope:
        return scope(text("tenant", tenant) or self._scope.namespace, event_store or self._scope.event_store)

    async def _call(self, request: Request, reply: type[Reply], wait: float = 0, deadline: float = math.inf) -> Reply:
        """Repeats a request for `retry_for`. Once a try may have been written, no later error claims that nothing was."""
        request.to_binary()  # connectrpc would report a value of the wrong type as a failure of the network
        deadline = min(deadline, time.monotonic() + wait + self._retry_for)
        doubt: UnknownOutcomeError | None = None
        failures = 0
        while True:
            try:
                return await self._send(request, reply, wait + _CALL_TIMEOUT)
            except RefusedError as error:
                raise doubt if doubt and error.type in ("unauthenticated", "denied") else error from None
            except (RetryableError, UnknownOutcomeError) as error:
                doubt = error if isinstance(error, UnknownOutcomeError) else doubt
                if time.monotonic() >= deadline:
                    raise doubt or error from None
            failures += 1
            await self._sleep(backoff(failures))

    async def _send(self, request: Request, reply: type[Reply], timeout: float) -> Reply:
        return await self._connection.call(request, reply, timeout)

    async def _sleep(self, pause: float) -> None:
        await asyncio.sleep(pause)


def _random_id() -> str:
    """Only an id of this form lets retention delete its job completely."""
    return base64.b32encode(secrets.token_bytes(20)).decode()[:26]


def _blocking(method: Callable[Concatenate[_Calls, _P], Coroutine[None, None, _T]]) -> Callable[Concatenate[_Calls, _P], _T]:
    @functools.wraps(method)
    def run(self: _Calls, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            method(self, *args, **kwargs).send(None)
        except StopIteration as end:
            return cast("_T", end.value)
        raise AssertionError("a call of the plain client was suspended")

    return run


class Client(_Calls):
    """Records jobs and uses flows. Threads and forked processes can share it. A call without an answer is repeated for `retry_for`."""

    record = _blocking(_Calls._record)
    start_flow = _blocking(_Calls._start_flow)
    signal_flow = _blocking(_Calls._signal_flow)
    cancel_flow = _blocking(_Calls._cancel_flow)
    wait_for_flow = _blocking(_Calls._wait_for_flow)

    @property
    def store(self) -> StoreClientSync:
        """The generated client, for all other calls. It repeats nothing."""
        return self._connection.sync_store

    async def _send(self, request: Request, reply: type[Reply], timeout: float) -> Reply:
        return self._connection.call_sync(request, reply, timeout)

    async def _sleep(self, pause: float) -> None:
        time.sleep(pause)  # noqa: ASYNC251


class AsyncClient(_Calls):
    """`Client` for asyncio."""

    record = _Calls._record
    start_flow = _Calls._start_flow
    signal_flow = _Calls._signal_flow
    cancel_flow = _Calls._cancel_flow
    wait_for_flow = _Calls._wait_for_flow

    @property
    def store(self) -> StoreClient:
        """The generated client, for all other calls. It repeats nothing."""
        return self._connection.store
