package remote

import (
	"context"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote/internal/client"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

// SignalFlow implements [occurrence.FlowController].
func (c *Client) SignalFlow(ctx context.Context, req occurrence.SignalFlow) (isDuplicate bool, err error) {
	send := flowstore.SendOf(req)
	if err := c.check(ctx, send.Flow.Check()); err != nil {
		return false, err
	}
	return call(ctx, c, send, wire.EncodeSignalFlow, client.Store.SignalFlow, wire.DecodeSignalled)
}

// CancelFlow implements [occurrence.FlowController].
func (c *Client) CancelFlow(ctx context.Context, req occurrence.CancelFlow) error {
	cancel := flowstore.CancelOf(req)
	if err := c.check(ctx, cancel.Check()); err != nil {
		return err
	}
	_, err := call(ctx, c, cancel, wire.EncodeCancelFlow, client.Store.CancelFlow, wire.DecodeCancelledFlow)
	return err
}

// flowCarrier keeps the embedded field unexported.
type flowCarrier = flowstore.Remote

func carryFlows(c *Client) flowCarrier {
	const lacks = "running and checking flows over the network: use a store that opens the database itself"
	return flowstore.NewRemote(flowReader{c}, &store.UnsupportedError{Capability: lacks})
}

// flowReader implements [flowstore.Reader].
type flowReader struct{ client *Client }

func (f flowReader) ReadStatus(ctx context.Context, flow flowstore.Ref) (*flowstore.Status, error) {
	if err := f.client.check(ctx, flow.Check()); err != nil {
		return nil, err
	}
	return call(ctx, f.client, flow, wire.EncodeGetFlowStatus, client.Store.GetFlowStatus, wire.DecodeFlowStatus)
}

func (f flowReader) ReadState(ctx context.Context, flow flowstore.Ref) (flowstore.StateReport, error) {
	if err := f.client.check(ctx, flow.Check()); err != nil {
		return flowstore.StateReport{}, err
	}
	return call(ctx, f.client, flow, wire.EncodeGetFlowState, client.Store.GetFlowState, wire.DecodeFlowState)
}

func (f flowReader) ReadEnd(ctx context.Context, flow flowstore.Ref) (*flowstore.End, error) {
	if err := f.client.check(ctx, flow.Check()); err != nil {
		return nil, err
	}
	return f.client.conn.ReadFlowEnd(ctx, flow, 0)
}

func (f flowReader) AwaitEnd(ctx context.Context, flow flowstore.Ref) (flowstore.End, error) {
	if err := f.client.check(ctx, flow.Check()); err != nil {
		return flowstore.End{}, err
	}
	return f.client.conn.AwaitFlowEnd(ctx, flow)
}
