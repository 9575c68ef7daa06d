package schema

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
)

// A Process is what the row of a process with runners says about it. That row is a [Worker] with the zero scope, which
// no remote worker has, and with a random name. So it is deleted like any other when it is abandoned.
type Process struct {
	Instance string `json:"instance"` // random; the same in the rows of all stores that the process has opened
	Name     string `json:"name"`
	Host     string `json:"host,omitzero"`
	PID      int    `json:"pid,omitzero"`
	Version  string `json:"version,omitzero"`
	Library  string `json:"library,omitzero"`

	Duties         []Duty   `json:"duties,omitzero"`
	Workers        []string `json:"workers,omitzero"` // the names in the leases of its jobs
	HasMoreWorkers bool     `json:"more_workers,omitzero"`
}

// A Duty is the stored form of a [registry.Duty].
type Duty struct {
	Kind        registry.DutyKind `json:"kind"`
	EventStore  string            `json:"event_store,omitzero"`
	Application bool              `json:"application,omitzero"`
	Namespace   string            `json:"namespace,omitzero"`
	Sequence    string            `json:"sequence,omitzero"`
	Names       []string          `json:"names,omitzero"`
	All         bool              `json:"all,omitzero"`
	IsPartial   bool              `json:"partial,omitzero"`
}

// EncodeDuty returns the stored form of a duty.
func EncodeDuty(d registry.Duty) Duty {
	return Duty{
		Kind: d.Kind, EventStore: d.Scope.EventStore, Application: d.Scope.Application, Namespace: d.Scope.Namespace,
		Sequence: d.Sequence, Names: d.Names, All: d.All, IsPartial: d.IsPartial,
	}
}

// Decode is the inverse of [EncodeDuty].
func (d Duty) Decode() registry.Duty {
	scope := countersign.Scope{EventStore: d.EventStore, Application: d.Application, Namespace: d.Namespace}
	return registry.Duty{Kind: d.Kind, Scope: scope, Sequence: d.Sequence, Names: d.Names, All: d.All, IsPartial: d.IsPartial}
}

// ProcessesPrefix begins the names of the rows of processes.
func ProcessesPrefix() string { return WorkersPrefixOf(countersign.Scope{}) }

// IsSilent reports whether the process of a row has missed its time to write it. A time from the future proves nothing either.
func (w Worker) IsSilent(now time.Time) bool { return now.Sub(w.SeenAt).Abs() > registry.ReportLife }
