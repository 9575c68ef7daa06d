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
