package client

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/runner"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

// ReadFlowEnd asks once how a flow has ended, and lets the server wait for that. It returns nil if the flow has not ended.
func (c *Conn) ReadFlowEnd(ctx context.Context, flow flowstore.Ref, wait time.Duration) (*flowstore.End, error) {
	return Call[*pb.GetFlowResultRequest, *pb.FlowResult, *flowstore.End]{
		Request: flow,
		Message: wire.EncodeGetFlowResult(flow, wait),
		Wait:    wait,
		Send:    Store.GetFlowResult,
		Decode:  wire.DecodeFlowResult,
	}.Do(ctx, c)
}

// AwaitFlowEnd polls until a flow has ended, a poll fails, or the connection is closed.
func (c *Conn) AwaitFlowEnd(ctx context.Context, flow flowstore.Ref) (flowstore.End, error) {
	polling, abort := context.WithCancel(ctx)
	defer abort()
	defer context.AfterFunc(c.lifetime, abort)()
	for {
		sent := time.Now()
		end, err := c.ReadFlowEnd(polling, flow, longestPoll)
		if end != nil {
			return *end, nil
		}
		if err == nil && time.Since(sent) < longestPoll { // the server shuts down, or the context is about to end
			_ = runner.Sleep(polling, pollPause)
		}
		if ended := c.Check(ctx); ended != nil {
			return flowstore.End{}, runner.StillPending(ctx, flowstore.WaitFor(flow).Pending, ended)
		}
		if err != nil {
			return flowstore.End{}, err
		}
	}
}
