package remote

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/remote/internal/client"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

// RegisterEventTypes is [eventlog.Store.RegisterEventTypes].
func (c *Client) RegisterEventTypes(ctx context.Context, req eventlog.RegisterEventTypes) (eventlog.Registered, error) {
	return call(ctx, c, req, wire.EncodeRegisterEventTypes, client.Store.RegisterEventTypes, wire.DecodeEventTypesRegistered)
}

// AppendEvents is [eventlog.Store.AppendEvents]. The request is sent at most once. To repeat it safely after an unknown outcome, use
// [Client.AppendWithReceipt] instead.
func (c *Client) AppendEvents(ctx context.Context, req eventlog.AppendEvents) (eventlog.Appended, error) {
	m, err := wire.EncodeAppendEvents(req)
	if err := c.check(ctx, err); err != nil {
		return eventlog.Appended{}, err
	}
	ctx, end := c.beginAppend(ctx, req.Sequence.Namespace)
	appended, err := client.Call[*pb.AppendEventsRequest, *pb.AppendEventsResponse, eventlog.Appended]{
		Request: req,
		Message: m,
		Trace:   telemetry.Trace(ctx, c.telemetry),
		Send:    client.Store.AppendEvents,
		Decode:  wire.DecodeAppended,
	}.Do(ctx, c.conn)
	end(false, err)
	return appended, err
}

// ReadEvents is [eventlog.Store.ReadEvents]. Its pages can be smaller than those of a backend.
func (c *Client) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error) {
	return call(ctx, c, req, wire.EncodeReadEvents, client.Store.ReadEvents, wire.DecodePage)
}

// AppendWithReceipt implements [receipt.Store]. Unlike a backend, it refuses a malformed request also if its effect has a receipt.
// If the server does not advertise receipts, nothing is sent, and the error is a [*store.UnsupportedError].
func (c *Client) AppendWithReceipt(ctx context.Context, req receipt.AppendWithReceipt) (receipt.Result, error) {
	m, err := wire.EncodeAppendWithReceipt(req)
	if err := c.check(ctx, err); err != nil {
		return receipt.Result{}, err
	}
	return writeReceipt(ctx, c, req.Sequence.Namespace, client.Call[*pb.AppendEventsRequest, *pb.AppendEventsResponse, receipt.Result]{
		Request: req,
		Message: m,
		Send:    client.Store.AppendEvents,
		Decode:  wire.DecodeAppendedWithReceipt,
	})
}

// RecordEffect implements [receipt.Store], with the differences of [Client.AppendWithReceipt].
func (c *Client) RecordEffect(ctx context.Context, req receipt.RecordEffect) (receipt.Result, error) {
	m, err := wire.EncodeRecordEffect(req)
	if err := c.check(ctx, err); err != nil {
		return receipt.Result{}, err
	}
	return writeReceipt(ctx, c, req.Namespace, client.Call[*pb.RecordEffectReceiptRequest, *pb.ReceiptResult, receipt.Result]{
		Request: req,
		Message: m,
		Send:    client.Store.RecordEffectReceipt,
		Decode:  wire.DecodeReceiptResult,
	})
}

// ReadReceipt implements [receipt.Store].
func (c *Client) ReadReceipt(ctx context.Context, key receipt.Key) (receipt.Result, error) {
	return call(ctx, c, key, wire.EncodeReadReceipt, client.Store.GetEffectReceipt, wire.DecodeReceiptResult)
}

// ListReceipts implements [receipt.Store].
func (c *Client) ListReceipts(ctx context.Context, req receipt.ListReceipts) ([]receipt.Receipt, error) {
	return call(ctx, c, req, wire.EncodeListReceipts, client.Store.ListReceipts, wire.DecodeReceipts)
}

// writeReceipt sends a request with a receipt, if the server has advertised receipts.
func writeReceipt[Message, Reply any](ctx context.Context, c *Client, ns countersign.Namespace, write client.Call[Message, Reply, receipt.Result]) (result receipt.Result, err error) {
	ctx, end := c.beginAppend(ctx, ns)
	defer func() { end(result.AlreadyRecorded, err) }()
	if err := c.conn.Require(ctx, client.EffectReceipts); err != nil {
		return receipt.Result{}, err
	}
	write.Trace = telemetry.Trace(ctx, c.telemetry)
	return write.Do(ctx, c.conn)
}

func (c *Client) beginAppend(ctx context.Context, ns countersign.Namespace) (_ context.Context, end func(duplicate bool, err error)) {
	return telemetry.Begin(ctx, c.telemetry, countersign.Operation{Name: countersign.AppendEvents, Kind: ns.EventStore})
}
