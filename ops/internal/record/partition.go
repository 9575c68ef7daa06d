package record

import (
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/ops/model"
)

// TenantOf returns the namespace of an observer. A projection reads the owners of all tenants.
func TenantOf(key eventlog.ObserverKey) string {
	if checkpoints.IsProjection(key) {
		return ""
	}
	return key.Sequence.Namespace.Name
}

// ProjectionReplayNote tells an operator what a replay does not do.
const ProjectionReplayNote = "a replay of a projection applies no record again: to rebuild it, run it under a new name"

// IsReplayOfProjection reports whether an action on a subject is the replay of a projection, or of one of its owners.
func IsReplayOfProjection(action model.Action, s countersign.Subject) bool {
	if action != model.Replay {
		return false
	}
	kind, names, err := s.Parse()
	return err == nil && kind == countersign.PartitionSubject && checkpoints.IsProjection(ObserverOf(names))
}

// PartitionItem returns the item of a partition that an observer has not caught up with.
func PartitionItem(key eventlog.ObserverKey, p eventlog.Partition) model.Item {
	i := model.Item{Subject: PartitionSubject(key, p.Source), State: StateRetrying, Error: p.LastError, Name: key.Name, Tenant: TenantOf(key), Attempts: p.Attempts}
	i.MoreAttempts = p.Attempts > 0 && !p.OperatorAt.IsZero()
	switch {
	case p.Quarantined:
		i.State = StateQuarantined
	case p.Attempts == 0 && p.LastError == "": // a delivery takes long, events are replayed, or one was skipped
		i.State = "catching_up"
		return i
	default:
		i.Due = p.RetryAt
	}
	i.Actions = []model.Action{model.Retry, model.Skip}
	i.Seen = strconv.FormatUint(p.From, 10)
	if checkpoints.IsProjection(key) {
		i.Actions = []model.Action{model.Retry} // the store refuses to skip an owner's records
	}
	return i
}

// caughtUpItem returns a partition of which the store has only the events that were skipped.
func caughtUpItem(key eventlog.ObserverKey, source string) model.Item {
	return model.Item{Subject: PartitionSubject(key, source), State: "up_to_date", Name: key.Name, Tenant: TenantOf(key)}
}
