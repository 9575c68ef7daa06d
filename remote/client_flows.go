package remote

import (
	"context"

	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/remote/internal/client"
	"github.com/countersign/countersign/remote/internal/wire"
)

// flowRequests implements [flowstore.Requests]. Package flow gets it from [Client.ReadOccurrence], also through a user's wrapper.
type flowRequests struct{ client *Client }

func (f flowRequests) Send(ctx context.Context, req flowstore.Send) (isDuplicate bool, err error) {
	if err := f.client.check(ctx, req.Flow.Check()); err != nil {
		return false, err
	}
	return call(ctx, f.client, req, wire.EncodeSignalFlow, client.Store.SignalFlow, wire.DecodeSignalled)
}

func (f flowRequests) Cancel(ctx context.Context, req flowstore.Cancel) error {
	if err := f.client.check(ctx, req.Check()); err != nil {
		return err
	}
	_, err := call(ctx, f.client, req, wire.EncodeCancelFlow, client.Store.CancelFlow, wire.DecodeCancelledFlow)
	return err
}

func (f flowRequests) ReadStatus(ctx context.Context, flow flowstore.Ref) (*flowstore.Status, error) {
	if err := f.client.check(ctx, flow.Check()); err != nil {
		return nil, err
	}
	return call(ctx, f.client, flow, wire.EncodeGetFlowStatus, client.Store.GetFlowStatus, wire.DecodeFlowStatus)
}

func (f flowRequests) ReadEnd(ctx context.Context, flow flowstore.Ref) (*flowstore.End, error) {
	if err := f.client.check(ctx, flow.Check()); err != nil {
		return nil, err
	}
	return f.client.conn.ReadFlowEnd(ctx, flow, 0)
}

func (f flowRequests) AwaitEnd(ctx context.Context, flow flowstore.Ref) (flowstore.End, error) {
	if err := f.client.check(ctx, flow.Check()); err != nil {
		return flowstore.End{}, err
	}
	return f.client.conn.AwaitFlowEnd(ctx, flow)
}
