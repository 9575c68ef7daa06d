"""The clients, which record, read and cancel jobs, and use flows."""

import asyncio
import functools
import json
import math
import re
import time
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Concatenate, ParamSpec, TypeVar, Unpack, cast

from protobuf.wkt import Duration

from ._batches import PartlyRecordedError, new_batches
from ._connection import LONGEST_WAIT, Connection, Reply, Request
from ._errors import CountersignError, FlowError, RefusedError, RetryableError, UnknownOutcomeError
from ._link import backoff
from ._record import FLOW_PREFIX, Recorded, RecordOptions, new_request, random_id
from ._status import FlowState, JobStatus, decode_status
from ._values import Key, Seconds, scope, seconds, text, to_json
from .v1 import store_pb as pb
from .v1.store_connect import StoreClient, StoreClientSync

_CALL_TIMEOUT = 10.0
_STORED_ID = re.compile("[0-9a-f]{64}")
_NEVER_EMPTY = (pb.RecordOccurrenceResponse, pb.RecordOccurrencesResponse, pb.Occurrence, pb.Settled, pb.FlowState)

_P = ParamSpec("_P")
_T = TypeVar("_T")


class _Calls:
    """The logic of both clients. Only `_send` and `_sleep` wait, so the plain client can run it without an event loop."""

    def __init__(self, url: str, *, token: str | None = None, tenant: Key = None, event_store: str = "", retry_for: Seconds = 20) -> None:
        self._connection = Connection(url, token)
        self._scope = scope(tenant, event_store)
        self._retry_for = seconds("retry_for", retry_for)

    async def _record(self, kind: str, payload: object, **options: Unpack[RecordOptions]) -> Recorded:
        """Records a job. A kind that is new is registered, and then accepts any payload."""
        request = new_request(kind, payload, options)
        request.scope = self._scope_of(options.get("tenant"), options.get("event_store"))
        reply = await self._call_with_kind(request.trigger, request.scope, request, pb.RecordOccurrenceResponse)
        return _to_recorded(request, reply)

    async def _record_all(self, kind: str, payloads: Iterable[object], **options: Unpack[RecordOptions]) -> list[Recorded]:
        """Records a job for each payload, and returns their results in that order.

        A `NewJob` gives one job its own options. Up to 1,000 jobs with 12 MiB of payloads are recorded in one commit,
        so all or none. More take several commits, and an error after the first one is a `PartlyRecordedError`.
        """
        queue = self._scope_of(options.get("tenant"), options.get("event_store"))
        batches = new_batches(kind, payloads, options)
        recorded: list[Recorded] = []
        for batch in batches:
            batch.scope = queue
            try:
                reply = await self._call_with_kind(batch.records[0].trigger, queue, batch, pb.RecordOccurrencesResponse)
            except CountersignError as error:
                if not recorded:
                    raise
                message = f"the first {len(recorded)} jobs are recorded, and the next batch has failed: {error}"
                partial = PartlyRecordedError(message, pb.Error(type="partly_recorded"))
                partial.recorded = recorded
                raise partial from error
            recorded.extend(_to_recorded(job, result) for job, result in zip(batch.records, reply.results, strict=True))
        return recorded

    async def _read(self, kind: str, id: Key, *, tenant: Key = None, event_store: str | None = None) -> JobStatus:
        """Returns a job by your own id, or by the `id` of its `Recorded`. It needs the right read, work or operate.

        Raises a `RefusedError` of the type "unknown_occurrence" if the queue has no such job of this kind.
        """
        return decode_status(await self._find(kind, id, self._scope_of(tenant, event_store)))

    async def _cancel(self, kind: str, id: Key, *, reason: str = "", tenant: Key = None, event_store: str | None = None) -> None:
        """Ends a job for good, and tells its handler to stop if it runs.

        It finds the job as `read` does, needs the right operate, and can be repeated. Raises a `RefusedError` of the
        type "finished" if the job has completed.
        """
        queue = self._scope_of(tenant, event_store)
        request = pb.CancelOccurrenceRequest(scope=queue, reason=text("reason", reason))
        request.id = (await self._find(kind, id, queue)).id
        try:
            await self._call(request, pb.Settled)
        except RefusedError as error:
            details = error.detail.details
            is_cancelled = details is not None and details.field == "finished" and details.value.state == "cancelled"
            if not is_cancelled:
                raise

    async def _start_flow(self, flow: str, input: object, **options: Unpack[RecordOptions]) -> Recorded:
        """Starts a flow, which a Go worker runs. The other methods take the result's `id` as their `flow_id`, or your own id."""
        return await self._record(FLOW_PREFIX + flow, input, **options)

    async def _signal_flow(self, flow: str, flow_id: Key, signal: str, payload: object, *, id: Key = None, tenant: Key = None) -> None:
        """Sends a signal. The same signal and id are sent only once, so in a handler, pass `job.id`."""
        request = pb.SignalFlowRequest(scope=self._scope_of(tenant), flow=flow, flow_id=text("flow_id", flow_id), signal=signal)
        request.signal_id = text("id", id) or random_id()
        request.payload = to_json(payload)
        await self._call(request, pb.SignalFlowResponse)

    async def _cancel_flow(self, flow: str, flow_id: Key, *, reason: str = "", tenant: Key = None) -> None:
        """Makes a flow undo its steps, and does not wait for that."""
        request = pb.CancelFlowRequest(scope=self._scope_of(tenant), flow=flow, flow_id=text("flow_id", flow_id), reason=reason)
        await self._call(request, pb.CancelFlowResponse)

    async def _read_flow(self, flow: str, flow_id: Key, *, tenant: Key = None) -> FlowState:
        """Returns whether a flow is running, is stuck or has ended, without waiting."""
        request = pb.GetFlowStateRequest(scope=self._scope_of(tenant), flow=flow, flow_id=text("flow_id", flow_id))
        reply = await self._call(request, pb.FlowState)
        return FlowState(state=cast("Any", reply.state), reason=reply.reason)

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

    async def _find(self, kind: str, id: Key, queue: pb.Scope) -> pb.Occurrence:
        """Tries the caller's own id first, because that can be a hash too."""
        request = pb.GetOccurrenceRequest(scope=queue, trigger=text("kind", kind), idempotency_id=text("id", id))
        if not request.trigger or not request.idempotency_id:
            raise ValueError("a job is named by its kind and its id, and neither can be empty")
        try:
            return await self._call(request, pb.Occurrence)
        except RefusedError as error:
            if error.type != "unknown_occurrence" or not _STORED_ID.fullmatch(request.idempotency_id):
                raise
            unknown = error
        job = await self._call(pb.GetOccurrenceRequest(scope=queue, id=request.idempotency_id), pb.Occurrence)
        if job.trigger != request.trigger:
            raise unknown
        return job

    async def _call_with_kind(self, kind: str, queue: pb.Scope, request: Request, reply: type[Reply]) -> Reply:
        """Is `_call` for a request that records jobs. It registers their kind if that is new."""
        try:
            return await self._call(request, reply)
        except RefusedError as error:
            if error.type != "unknown_trigger":
                raise
        triggers = [pb.Trigger(id=kind, schema="true")]
        registration = pb.RegisterTriggersRequest(event_store=queue.event_store, triggers=triggers, keep_existing=True)
        await self._call(registration, pb.RegisterTriggersResponse)
        return await self._call(request, reply)

    async def _call(self, request: Request, reply: type[Reply], wait: float = 0, deadline: float = math.inf) -> Reply:
        """Repeats a request for `retry_for`. Once a try may have been written, no later error claims that nothing was."""
        request.to_binary()  # connectrpc would report a value of the wrong type as a failure of the network
        deadline = min(deadline, time.monotonic() + wait + self._retry_for)
        doubt: UnknownOutcomeError | None = None
        failures = 0
        while True:
            try:
                return _check_reply(await self._send(request, reply, wait + _CALL_TIMEOUT))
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


def _to_recorded(job: pb.RecordOccurrenceRequest | pb.Record, result: pb.RecordOccurrenceResponse | pb.Recorded) -> Recorded:
    is_own_repeat = job.id_is_random and (job.replace or not job.unique_key)
    return Recorded(result.id, job.idempotency_id, result.already_recorded and not is_own_repeat)


def _check_reply(reply: Reply) -> Reply:
    """A server never leaves these replies empty. A proxy's empty 200 would otherwise look like a success."""
    if isinstance(reply, _NEVER_EMPTY) and reply == type(reply)():
        raise UnknownOutcomeError("the response is empty, so it is not from a countersign server")
    return reply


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
    record_all = _blocking(_Calls._record_all)
    read = _blocking(_Calls._read)
    cancel = _blocking(_Calls._cancel)
    start_flow = _blocking(_Calls._start_flow)
    signal_flow = _blocking(_Calls._signal_flow)
    cancel_flow = _blocking(_Calls._cancel_flow)
    read_flow = _blocking(_Calls._read_flow)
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
    record_all = _Calls._record_all
    read = _Calls._read
    cancel = _Calls._cancel
    start_flow = _Calls._start_flow
    signal_flow = _Calls._signal_flow
    cancel_flow = _Calls._cancel_flow
    read_flow = _Calls._read_flow
    wait_for_flow = _Calls._wait_for_flow

    @property
    def store(self) -> StoreClient:
        """The generated client, for all other calls. It repeats nothing."""
        return self._connection.store
