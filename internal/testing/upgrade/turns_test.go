//go:build unix

package upgrade

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// turns serves one of two tenants that wait, so that its turn is stored.
func (f *filling) turns() {
	const eventStore = "tenants in turns"
	mail := trigger.Trigger{ID: "mail", Schema: []byte("true")}
	_, err := f.db.RegisterTriggers(f.ctx, trigger.RegisterTriggers{EventStore: eventStore, Triggers: []trigger.Trigger{mail}})
	require.NoError(f, err)
	for i, name := range []string{"first", "second"} {
		job := occurrence.Record{Trigger: mail.ID, IdempotencyID: "welcome", Payload: []byte("1")}
		jobs := []occurrence.Record{job}
		if i > 0 { // the clock stands still, so this gives its due job a later number
			job.IdempotencyID = "reminder"
			job.NotBefore = f.clock.Now().Add(time.Hour)
			jobs = []occurrence.Record{job, jobs[0]}
		}
		scope := countersign.Namespace{EventStore: eventStore, Name: name}.Scope()
		_, err := f.db.RecordOccurrences(f.ctx, occurrence.RecordOccurrences{Scope: scope, Records: jobs})
		require.NoError(f, err)
	}
	claimed, err := f.db.ClaimOccurrences(f.ctx, occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: eventStore}, Worker: "w"})
	require.NoError(f, err)
	require.Len(f, claimed, 1)
}
