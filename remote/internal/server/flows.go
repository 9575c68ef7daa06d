package server

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/facade"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

func (c *call) signalFlow(ctx context.Context, m *pb.SignalFlowRequest) (*pb.SignalFlowResponse, error) {
	req := wire.DecodeSignalFlow(m)
	if err := c.admit(req.Flow.Scope, req); err != nil {
		return nil, err
	}
	requests, err := facade.ReachFlow(ctx, c.db.Store, req.Flow)
	if err != nil {
		return nil, err
	}
	isDuplicate, err := requests.Send(ctx, req)
	if limit, isLimit := errors.AsType[*countersign.LimitError](err); isLimit { // the request itself has passed its check
		return nil, &wire.FlowFullError{Limit: *limit}
	}
	if err != nil {
		return nil, err
	}
	return &pb.SignalFlowResponse{FlowId: req.Flow.ID, AlreadySent: isDuplicate}, nil
}

func (c *call) cancelFlow(ctx context.Context, m *pb.CancelFlowRequest) (*pb.CancelFlowResponse, error) {
	req := wire.DecodeCancelFlow(m)
	req.Operator = c.caller().Name
	if err := c.admitAct(req.Flow.Scope, req); err != nil {
		return nil, err
	}
	requests, err := facade.ReachFlow(ctx, c.db.Store, req.Flow)
	if err != nil {
		return nil, err
	}
	if err := requests.Cancel(ctx, req); err != nil {
		return nil, err
	}
	return &pb.CancelFlowResponse{FlowId: req.Flow.ID}, nil
}

func (c *call) getFlowStatus(ctx context.Context, m *pb.GetFlowStatusRequest) (*pb.FlowStatus, error) {
	flow := wire.DecodeGetFlowStatus(m)
	if err := c.admit(flow.Scope, flow); err != nil {
		return nil, err
	}
	requests, err := facade.ReachFlow(ctx, c.db.Store, flow)
	if err != nil {
		return nil, err
	}
	status, err := requests.ReadStatus(ctx, flow)
	if err != nil {
		return nil, err
	}
	return wire.EncodeFlowStatus(flow, status), nil
}

func (c *call) getFlowResult(ctx context.Context, m *pb.GetFlowResultRequest) (*pb.FlowResult, error) {
	flow, wait, err := wire.DecodeGetFlowResult(m)
	if err != nil {
		return nil, err
	}
	if err := c.admit(flow.Scope, flow); err != nil {
		return nil, err
	}
	requests, err := facade.ReachFlow(ctx, c.db.Store, flow)
	if err != nil {
		return nil, err
	}
	end, err := c.readEnd(ctx, requests, flow)
	if err == nil && end == nil && wait > 0 {
		end, err = c.awaitEnd(ctx, requests, flow, wait)
	}
	if err != nil {
		return nil, err
	}
	return wire.EncodeFlowResult(end), nil
}

// readEnd comes before each wait, so that "unfinished" is what the store has said, and not its silence. A long call has given its
// memory back, so the read takes its own.
func (c *call) readEnd(ctx context.Context, requests facade.FlowRequests, flow facade.FlowRef) (*facade.FlowEnd, error) {
	working := c.memory.reading.working
	if err := acquire(ctx, working, readCost); err != nil {
		return nil, err
	}
	defer working.Release(readCost)
	return requests.ReadEnd(ctx, flow)
}

// awaitEnd waits as long as the request, the caller and the server allow. It returns nil if the flow has not ended by then.
func (c *call) awaitEnd(ctx context.Context, requests facade.FlowRequests, flow facade.FlowRef, wait time.Duration) (*facade.FlowEnd, error) {
	held, endHold, err := c.hold(ctx, min(c.streams.limit, maxFlowWaits))
	if err != nil {
		return nil, err
	}
	defer endHold()
	waiting, cancel := context.WithTimeout(held, c.fitWait(ctx, wait))
	defer cancel()
	end, err := requests.AwaitEnd(waiting, flow)
	switch {
	case err == nil:
		return &end, nil
	case waiting.Err() != nil && errors.Is(err, countersign.ErrRetryable):
		return nil, nil //nolint:nilnil // it has not ended
	}
	return nil, err
}
