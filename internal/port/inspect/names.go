package inspect

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// A Namer is a [Reader] that reads what many records are called, in a fixed number of reads. It leaves out those that were erased.
type Namer interface {
	// NameJobs returns the jobs with these ids in some queues. Only their ID, Trigger and IdempotencyID are set.
	NameJobs(ctx context.Context, scopes []countersign.Scope, ids []string) (jobs []occurrence.Occurrence, erased []string, err error)

	// NameEffects returns the kinds of those of these effects that are stored.
	NameEffects(ctx context.Context, effects []EffectID) (map[EffectID]string, error)
}

// An EffectID names an effect among those of all owners.
type EffectID struct{ Owner, ID string }
