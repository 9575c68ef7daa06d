package app_test

import (
	"context"
	"crypto/rand"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are about the follow-ups whose causes don't say whether a schedule or a request has made them.

const followUpTime = 70 * time.Second

var (
	handOn     = occurrence.Define[time.Duration]("hand-on", occurrence.JobOptions{})
	handOnFlow = flow.Define[int, bool]("hand-on-flow", flow.Options{})
)

func insideOnce(ctx context.Context, db *memory.Store, write func(ctx context.Context, tx *memory.Tx) error) error {
	message := once.Message{Handler: "import", ID: rand.Text(), PublishedNow: true}
	_, err := once.Do(ctx, db, message, func(ctx context.Context, tx *memory.Tx) (bool, error) {
		return true, write(ctx, tx)
	})
	return err
}

func recordInsideOnce(ctx context.Context, db *memory.Store, kind *occurrence.Job[time.Duration]) error {
	return insideOnce(ctx, db, func(ctx context.Context, tx *memory.Tx) error {
		_, err := kind.Record(ctx, tx, followUpTime, nil)
		return err
	})
}

// newHandingOnService returns a service whose jobs of the kind handOn, flows and publications each record a long chore
// inside once.Do.
func newHandingOnService(db *memory.Store) *app.Service {
	recordChore := func(ctx context.Context) error { return recordInsideOnce(ctx, db, chore) }
	publish := relay.PublisherFunc(func(ctx context.Context, _ relay.Publication) error { return recordChore(ctx) })
	service := app.New(db, app.Options{Logger: quiet, Publisher: publish})
	chore.Handle(service.Worker, doChore)
	handOn.Handle(service.Worker, func(ctx context.Context, _ time.Duration, _ occurrence.Claimed) error {
		return recordChore(ctx)
	})
	handOnFlow.Handle(service.Worker, func(f *flow.Run, _ int) (bool, error) {
		return flow.Step(f, "record", func(ctx context.Context, _ string) (bool, error) { return true, recordChore(ctx) })
	})
	return service
}

// handingOn has the ways to cause a long chore that hide where it comes from.
var handingOn = map[string]func(ctx context.Context, db *memory.Store) error{
	"once.Do": func(ctx context.Context, db *memory.Store) error { return recordInsideOnce(ctx, db, chore) },
	"once.Do twice": func(ctx context.Context, db *memory.Store) error {
		return recordInsideOnce(ctx, db, handOn)
	},
	"a long cause": func(ctx context.Context, db *memory.Store) error {
		cause := countersign.Subject(strings.Repeat("file ", 5_000) + rand.Text())
		_, err := chore.Record(countersign.WithCause(ctx, cause), db, followUpTime, nil)
		return err
	},
	"no cause": func(ctx context.Context, db *memory.Store) error {
		_, err := chore.Record(countersign.WithCause(ctx, ""), db, followUpTime, nil)
		return err
	},
	"a flow": func(ctx context.Context, db *memory.Store) error {
		return insideOnce(ctx, db, func(ctx context.Context, tx *memory.Tx) error {
			_, err := handOnFlow.Start(ctx, tx, 1, nil)
			return err
		})
	},
	"a message": func(ctx context.Context, db *memory.Store) error {
		return relay.Send(ctx, db, relay.Message{Kind: "import"})
	},
	"an effect": func(ctx context.Context, db *memory.Store) error {
		payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
		_, err := db.CommitOwner(ctx, durable.Commit{
			Owner: rand.Text(), Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload),
			Effects: []durable.Intent{{ID: "import", Payload: payload}},
		})
		return err
	},
}

func TestFollowUpOfAScheduleEarnsNoTick(t *testing.T) {
	for name, cause := range handingOn {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, db *memory.Store) {
				service := newHandingOnService(db)
				ticks := scheduleMinutely(t, db, service, func(ctx context.Context) error { return cause(ctx, db) })
				took, err := invoke(t, service, 5*time.Minute)
				require.NoError(t, err)
				assert.EqualValues(t, 1, ticks.Load())
				assert.InDelta(t, followUpTime.Seconds(), took.Seconds(), 2)
			})
		})
	}
}

// The schedule takes the same way as the request, so the call must tell their follow-ups apart.
func TestFollowUpOfARequestEarnsATick(t *testing.T) {
	for name, cause := range handingOn {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, db *memory.Store) {
				service := newHandingOnService(db)
				ticks := scheduleMinutely(t, db, service, func(ctx context.Context) error { return cause(ctx, db) })
				request := time.AfterFunc(time.Second, func() { assert.NoError(t, cause(t.Context(), db)) })
				defer request.Stop()
				_, err := invoke(t, service, 10*time.Minute)
				require.NoError(t, err)
				assert.EqualValues(t, 2, ticks.Load())
			})
		})
	}
}
