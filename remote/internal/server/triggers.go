package server

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/trigger"
)

func (c *call) registerTriggers(ctx context.Context, m *pb.RegisterTriggersRequest) (*pb.RegisterTriggersResponse, error) {
	req, err := wire.DecodeRegisterTriggers(m)
	if err != nil {
		return nil, err
	}
	// Triggers hold for all tenants of an event store. One tenant's producer can only add a name, as Job.Record does.
	err = c.caller().permit(wholeOf(req.EventStore), c.rights...)
	if err != nil && onlyAddsNames(req) {
		err = c.caller().permitAnyScope(req.EventStore, Record)
	}
	if err != nil {
		return nil, err
	}
	registered, err := c.db.RegisterTriggers(ctx, req)
	if err != nil {
		return nil, err
	}
	return wire.EncodeTriggersRegistered(registered), nil
}

// onlyAddsNames reports whether a request changes no trigger, and makes the store refuse no payload.
func onlyAddsNames(req trigger.RegisterTriggers) bool {
	for _, t := range req.Triggers {
		if t.Name != "" || string(t.Schema) != "true" {
			return false
		}
	}
	return req.KeepExisting
}

func (c *call) readTriggers(ctx context.Context, m *pb.ReadTriggersRequest) (*pb.ReadTriggersResponse, error) {
	req, err := wire.DecodeReadTriggers(m)
	if err != nil {
		return nil, err
	}
	if req.ID == "" { // the list has the triggers of all tenants
		err = c.caller().permit(wholeOf(req.EventStore), c.rights...)
	} else {
		err = c.caller().permitAnyScope(req.EventStore, c.rights...)
	}
	if err != nil {
		return nil, err
	}
	found, err := c.db.ReadTriggers(ctx, req)
	if err != nil {
		return nil, err
	}
	res := wire.EncodeTriggerDefinitions(found)
	return res, checkResponse(res)
}

func (c *call) setSchedule(ctx context.Context, m *pb.SetScheduleRequest) (*pb.SetScheduleResponse, error) {
	kind := m.GetTrigger()
	req := occurrence.SetSchedule{Scope: wire.DecodeScope(m.GetScope()), Schedule: occurrence.Schedule{ID: kind, Trigger: kind, Cron: m.GetCron()}}
	if err := c.admitSchedule(req.Scope, kind, req); err != nil {
		return nil, err
	}
	err := c.db.schedules.SetSchedule(ctx, req)
	if _, isUnknown := errors.AsType[*occurrence.UnknownTriggerError](err); isUnknown {
		anyPayload := []trigger.Trigger{{ID: kind, Schema: []byte("true")}}
		if _, err := c.db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: req.Scope.EventStore, KeepExisting: true, Triggers: anyPayload}); err != nil {
			return nil, err
		}
		err = c.db.schedules.SetSchedule(ctx, req)
	}
	if err != nil {
		return nil, err
	}
	return &pb.SetScheduleResponse{Id: kind}, nil
}

func (c *call) removeSchedule(ctx context.Context, m *pb.RemoveScheduleRequest) (*pb.RemoveScheduleResponse, error) {
	kind := m.GetTrigger()
	req := occurrence.RemoveSchedule{Scope: wire.DecodeScope(m.GetScope()), ID: kind, Trigger: kind}
	if err := c.admitSchedule(req.Scope, kind, req); err != nil {
		return nil, err
	}
	if err := c.db.schedules.RemoveSchedule(ctx, req); err != nil {
		return nil, err
	}
	return &pb.RemoveScheduleResponse{Id: kind}, nil
}

// admitSchedule is admit, and keeps a caller from starting flows or recording reserved kinds by a schedule.
func (c *call) admitSchedule(scope countersign.Scope, kind string, req request) error {
	if err := c.admit(scope, req); err != nil {
		return err
	}
	if jobstep.IsFlow(kind) {
		return &countersign.MalformedError{Field: "trigger", Reason: "is that of a flow: schedule a job that starts it"}
	}
	return jobstep.CheckRecordable(kind, "")
}
