package server

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

func (c *call) registerEventTypes(ctx context.Context, m *pb.RegisterEventTypesRequest) (*pb.RegisterEventTypesResponse, error) {
	req, err := wire.DecodeRegisterEventTypes(m)
	if err != nil {
		return nil, err
	}
	if err := c.caller().permit(wholeOf(req.EventStore), c.rights...); err != nil {
		return nil, err
	}
	registered, err := c.db.events.RegisterEventTypes(ctx, req)
	if err != nil {
		return nil, err
	}
	return wire.EncodeEventTypesRegistered(registered), nil
}

func (c *call) appendEvents(ctx context.Context, m *pb.AppendEventsRequest) (*pb.AppendEventsResponse, error) {
	write := c.appendWithoutReceipt
	if m.GetEffectReceipt() != nil {
		write = c.appendWithReceipt
	}
	res, err := write(ctx, m)
	if err != nil && m.GetViolationsInResponse() {
		if detail := wire.EncodeViolations(err); detail != nil {
			return &pb.AppendEventsResponse{Error: detail}, nil
		}
	}
	return res, err
}

func (c *call) appendWithoutReceipt(ctx context.Context, m *pb.AppendEventsRequest) (*pb.AppendEventsResponse, error) {
	req, err := wire.DecodeAppendEvents(m)
	if err != nil {
		return nil, err
	}
	if err := c.caller().permitNamespace(req.Sequence.Namespace, c.rights...); err != nil {
		return nil, err
	}
	appended, err := c.db.events.AppendEvents(ctx, req)
	if err != nil {
		return nil, err
	}
	return wire.EncodeAppended(appended), nil
}

func (c *call) readEvents(ctx context.Context, m *pb.ReadEventsRequest) (*pb.ReadEventsResponse, error) {
	req, err := wire.DecodeReadEvents(m)
	if err != nil {
		return nil, err
	}
	if err := c.admitNamespace(req.Sequence.Namespace, req); err != nil {
		return nil, err
	}
	page, err := c.db.events.ReadEvents(ctx, req)
	if err != nil {
		return nil, err
	}
	res := wire.EncodePage(page)
	if kept := max(countFitting(res.Events), 1); kept < len(res.Events) {
		res.Next = res.Events[kept].GetNumber()
		res.End = false
		res.Events = res.Events[:kept]
	}
	return res, nil
}

func (c *call) appendWithReceipt(ctx context.Context, m *pb.AppendEventsRequest) (*pb.AppendEventsResponse, error) {
	if err := c.db.require(effectReceipts); err != nil {
		return nil, err
	}
	req, err := wire.DecodeAppendWithReceipt(m)
	if err != nil {
		return nil, err
	}
	if err := c.admitNamespace(req.Sequence.Namespace, req); err != nil {
		return nil, err
	}
	if err := checkEffect(req.Key()); err != nil {
		return nil, err
	}
	result, err := c.db.receipts.AppendWithReceipt(ctx, req)
	if err != nil {
		return nil, err
	}
	return wire.EncodeAppendedWithReceipt(result), nil
}

func (c *call) recordReceipt(ctx context.Context, m *pb.RecordEffectReceiptRequest) (*pb.ReceiptResult, error) {
	req, err := wire.DecodeRecordEffect(m)
	if err != nil {
		return nil, err
	}
	if err := c.admitNamespace(req.Namespace, req); err != nil {
		return nil, err
	}
	if err := checkEffect(req.Key); err != nil {
		return nil, err
	}
	result, err := c.db.receipts.RecordEffect(ctx, req)
	if err != nil {
		return nil, err
	}
	return wire.EncodeReceiptResult(result), nil
}

func (c *call) getReceipt(ctx context.Context, m *pb.GetEffectReceiptRequest) (*pb.ReceiptResult, error) {
	key, err := wire.DecodeReadReceipt(m)
	if err != nil {
		return nil, err
	}
	if err := c.admitNamespace(key.Namespace, key); err != nil {
		return nil, err
	}
	result, err := c.db.receipts.ReadReceipt(ctx, key)
	if err != nil {
		return nil, err
	}
	return wire.EncodeReceiptResult(result), nil
}

func (c *call) listReceipts(ctx context.Context, m *pb.ListReceiptsRequest) (*pb.ListReceiptsResponse, error) {
	req, err := wire.DecodeListReceipts(m)
	if err != nil {
		return nil, err
	}
	if err := c.admitNamespace(req.Namespace, req); err != nil {
		return nil, err
	}
	found, err := c.db.receipts.ListReceipts(ctx, req)
	if err != nil {
		return nil, err
	}
	res := wire.EncodeReceipts(found)
	return res, checkResponse(res)
}

// checkEffect returns a [*countersign.MalformedError] for a receipt that would pass for the history of a flow.
func checkEffect(key receipt.Key) error {
	if jobstep.IsReservedEffect(key.Effect) {
		return &countersign.MalformedError{Field: "effect", Reason: `begins with "countersign/", as only the steps of flows do: choose another name`}
	}
	return nil
}
