package server

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/reserved"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

func (c *call) getOccurrence(ctx context.Context, m *pb.GetOccurrenceRequest) (*pb.Occurrence, error) {
	req, err := wire.DecodeReadOccurrence(m)
	if err != nil {
		return nil, err
	}
	if err := c.admit(req.Scope, req); err != nil {
		return nil, err
	}
	found, err := c.db.ReadOccurrence(ctx, req)
	if err != nil {
		return nil, err
	}
	res := wire.EncodeOccurrence(c.caller().visibleOccurrence(found))
	return res, checkResponse(res)
}

func (c *call) retry(ctx context.Context, m *pb.RetryQuarantinedOccurrenceRequest) (*pb.Settled, error) {
	req, err := wire.DecodeRetryQuarantined(m)
	if err != nil {
		return nil, err
	}
	req.Operator = c.caller().Name
	if err := c.admitAct(req.Scope, req); err != nil {
		return nil, err
	}
	settled, err := c.db.operations.RetryQuarantined(ctx, req)
	return encodeSettled(req.Scope, settled, err)
}

func (c *call) cancelOccurrence(ctx context.Context, m *pb.CancelOccurrenceRequest) (*pb.Settled, error) {
	req, err := wire.DecodeCancelOccurrence(m)
	if err != nil {
		return nil, err
	}
	req.Operator = c.caller().Name
	if err := c.admitAct(req.Scope, req); err != nil {
		return nil, err
	}
	settled, err := c.db.operations.CancelOccurrence(ctx, req)
	return encodeSettled(req.Scope, settled, err)
}

// admitAct is admit for a request that the audit log must have.
func (c *call) admitAct(scope countersign.Scope, req request) error {
	if err := c.admit(scope, req); err != nil {
		return err
	}
	if c.caller().Name == reserved.Application { // its acts are left out of the audit log
		return &countersign.MalformedError{Field: "operator", Reason: "has a reserved name: give the caller another one"}
	}
	return nil
}
