package schema

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/engine/internal/table"
)

type (
	// An ObserverRow has the cursor and the lease of an observer.
	ObserverRow struct {
		Key   int64
		State eventlog.ObserverState
	}

	// A PartitionRow is a partition that is set aside, or an event that was skipped.
	PartitionRow struct {
		Observer int64
		eventlog.Partition
	}
)

// The tables and common queries of observers.
var (
	ObserverTable = table.New("observers", func(r *ObserverRow) []table.Column {
		s := &r.State
		return []table.Column{
			table.Key("observer_key", &r.Key),
			table.Required("event_store", &s.Key.Sequence.Namespace.EventStore),
			table.Required("namespace", &s.Key.Sequence.Namespace.Name),
			table.Required("sequence", &s.Key.Sequence.Name),
			table.Required("name", &s.Key.Name),
			table.Required("next", &s.Next),
			table.Required("replay_before", &s.ReplayBefore),
			table.Required("incarnation", &s.Incarnation),
			table.Required("fence", &s.Fence),
			table.Optional("holder", &s.Holder),
			table.Required("lease_until", &s.LeaseUntil),
		}
	},
		table.Index{Name: "observers_name", Columns: "event_store namespace sequence name", Unique: true})
	PartitionTable = table.New("observer_partitions", func(r *PartitionRow) []table.Column {
		return []table.Column{
			table.Key("observer_key", &r.Observer),
			table.Key("source", &r.Source),
			table.Required("next", &r.From),
			table.Required("replay_before", &r.ReplayBefore),
			table.Required("attempts", &r.Attempts),
			table.Required("quarantined", &r.Quarantined),
			table.Required("retry_at", &r.RetryAt),
			table.Optional("last_error", &r.LastError),
			table.Optional("operator", &r.Operator),
			table.Required("operator_at", &r.OperatorAt),
			table.Optional("reason", &r.Reason),
		}
	})
	SkipTable = table.New("observer_skips", func(r *PartitionRow) []table.Column {
		return []table.Column{
			table.Key("observer_key", &r.Observer),
			table.Key("source", &r.Source),
			table.Key("next", &r.From),
			table.Required("replay_before", &r.ReplayBefore),
			table.Required("attempts", &r.Attempts),
			table.Required("quarantined", &r.Quarantined),
			table.Required("retry_at", &r.RetryAt),
			table.Optional("last_error", &r.LastError),
			table.Optional("operator", &r.Operator),
			table.Required("operator_at", &r.OperatorAt),
			table.Optional("reason", &r.Reason),
		}
	})

	ObserverByName = ObserverTable.Query("event_store namespace sequence name", "")
	ObserversIn    = ObserverTable.Query("event_store namespace", "").Locked()
	LockObserver   = ObserverByName.Locked()
)

// ObserverIn returns the look-up of [ObserversIn].
func ObserverIn(ns countersign.Namespace) ObserverRow {
	return ObserverRow{State: eventlog.ObserverState{Key: eventlog.ObserverKey{Sequence: eventlog.Sequence{Namespace: ns}}}}
}
