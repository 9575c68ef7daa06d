package random

import (
	"context"
	"io"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// withoutOperations is a sound backend that lacks ConfigureTrigger.
type withoutOperations struct {
	io.Closer
	store.EventStore
	store.TriggerStore
	store.OccurrenceQueue
}

// Dropping a namespace removes its limits, so a repeated ConfigureTrigger can lower them during an attempt.
func TestLowerLimitDuringAnAttemptPassesWithoutOperations(t *testing.T) {
	h := suite.Harness{New: func(suite.T) suite.Opener {
		medium := memory.NewMedium()
		return func(_ context.Context, o suite.OpenOptions) (suite.Backend, error) {
			db := memory.OpenWith(medium, &memory.Options{Clock: o.Clock})
			return withoutOperations{db, db, db, db}, nil
		}
	}}
	namespace := countersign.Namespace{EventStore: "shop", Name: "eu"}
	scope := namespace.Scope()
	oneAttempt := occurrence.ConfigureTrigger{Scope: scope, Trigger: "mail", AttemptLimit: 1}
	job := occurrence.Record{Trigger: "mail", IdempotencyID: "1", Payload: []byte(`{}`)}
	lease := occurrence.Lease{ID: occurrence.ID(scope, "mail", "1"), Epoch: 1}
	run(session.New(t, h), t, history{
		trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "mail", Schema: []byte(`true`)}}},
		oneAttempt,
		namespace,
		occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{job}},
		occurrence.ClaimOccurrences{Scope: scope, Worker: "w1"},
		oneAttempt,
		occurrence.FailOccurrence{Scope: scope, Lease: lease, Error: "it fails"},
	})
}
