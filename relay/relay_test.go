package relay_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func payload(text string) durable.Payload {
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(text)}
}

// commit commits effects for an owner.
func commit(t testing.TB, db durable.Store, owner string, message int, effects ...durable.Intent) {
	t.Helper()
	for i := range effects {
		effects[i].Payload = payload(effects[i].ID)
	}
	head, err := db.LoadOwner(t.Context(), durable.LoadOwner{Owner: owner, Parts: &durable.Parts{}})
	if err != nil {
		head.Position = 0
	}
	_, err = db.CommitOwner(t.Context(), durable.Commit{
		Owner: owner, Create: true, ExpectedPosition: head.Position, Inbox: durable.Inbox{ID: fmt.Sprint(message)}, State: durable.Append(payload("event")), Effects: effects,
	})
	require.NoError(t, err)
}

// A receiver has what was published, in its order.
type receiver struct {
	mu  sync.Mutex
	all []relay.Publication
}

func (l *receiver) Publish(_ context.Context, p relay.Publication) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, p)
	return nil
}

func (l *receiver) ids(owner string) (all []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.all {
		if owner == "" || p.Owner == owner {
			all = append(all, p.Effect.ID)
		}
	}
	return all
}

// run runs a relay until a condition holds.
func run(t *testing.T, r *relay.Relay, until func() bool) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	for range 100_000 {
		synctest.Wait()
		if until() {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	assert.True(t, until(), "what was waited for has not come")
	stop()
	require.ErrorIs(t, <-done, context.Canceled)
}

func outcomes(t *testing.T, db durable.Store, owner string) map[string]durable.Outcome {
	t.Helper()
	img, err := durable.Recover(t.Context(), db, owner)
	require.NoError(t, err)
	all := map[string]durable.Outcome{}
	for _, r := range img.Receipts {
		assert.Equal(t, r.ID, r.EffectID)
		all[r.EffectID] = r.Outcome
	}
	return all
}

func TestRelayPublishesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for _, owner := range []string{"a", "b"} {
			for m := range 3 {
				commit(t, db, owner, m, durable.Intent{ID: fmt.Sprint(owner, m, "y"), Kind: "k"}, durable.Intent{ID: fmt.Sprint(owner, m, "x")})
			}
		}
		var published receiver
		run(t, relay.New(db, &published, relay.Options{}), func() bool { return len(outcomes(t, db, "a"))+len(outcomes(t, db, "b")) == 12 })
		for _, owner := range []string{"a", "b"} {
			assert.Equal(t, []string{owner + "0x", owner + "0y", owner + "1x", owner + "1y", owner + "2x", owner + "2y"}, published.ids(owner))
		}
		ids := map[string]bool{}
		for _, p := range published.all {
			assert.False(t, ids[p.ID] || p.Repeated)
			assert.Equal(t, 1, p.Attempt)
			assert.Equal(t, p.Effect.ID, string(p.Effect.Payload.Bytes))
			ids[p.ID] = true
		}
		commit(t, db, "a", 3, durable.Intent{ID: "late"})
		run(t, relay.New(db, &published, relay.Options{}), func() bool { return len(published.all) == 13 })
	})
}

// One that fails holds up those behind it, until it is parked. An operator can try it again, or give it up.
func TestRelayParksWhatKeepsFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, durable.Intent{ID: "1 bad"}, durable.Intent{ID: "2"}, durable.Intent{ID: "3 hopeless"}, durable.Intent{ID: "4 refused"}, durable.Intent{ID: "5"})
		commit(t, db, "b", 0, durable.Intent{ID: "b"})
		var published receiver
		var attempts []int
		broken := true
		publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
			_ = published.Publish(ctx, p)
			switch {
			case p.Effect.ID == "1 bad" && broken:
				attempts = append(attempts, p.Attempt)
				if p.Attempt == 2 {
					panic("bad")
				}
				return errors.New("no\x00")
			case p.Effect.ID == "3 hopeless":
				return relay.Never(errors.New("hopeless"))
			case p.Effect.ID == "4 refused":
				return relay.Rejected(errors.New("no, thanks"))
			}
			return nil
		})
		r := relay.New(db, publisher, relay.Options{AttemptLimit: 4})
		run(t, r, func() bool { return len(outcomes(t, db, "a")) == 3 })
		assert.Equal(t, map[string]durable.Outcome{"2": durable.Applied, "4 refused": durable.Rejected, "5": durable.Applied}, outcomes(t, db, "a"))
		assert.Equal(t, []int{1, 2, 3, 4}, attempts)
		page, err := db.ListParked(t.Context(), relay.ListParked{Limit: 1})
		require.NoError(t, err)
		require.Len(t, page.Parked, 1)
		assert.Equal(t, "a", page.Parked[0].Owner)
		assert.Equal(t, "1 bad", page.Parked[0].Effect.ID)
		assert.Equal(t, "no\uFFFD", page.Parked[0].Error)
		page, err = db.ListParked(t.Context(), relay.ListParked{Limit: 1, After: page.Next})
		require.NoError(t, err)
		require.Len(t, page.Parked, 1)
		assert.Equal(t, "hopeless", page.Parked[0].Error)

		broken = false
		retry := relay.ResolveParked{Owner: "a", EffectID: "1 bad", Operator: "ada", Reason: "it works again"}
		_, err = db.RetryParked(t.Context(), retry)
		require.NoError(t, err)
		_, err = db.SkipParked(t.Context(), relay.ResolveParked{Owner: "a", EffectID: "3 hopeless", Operator: "ada"})
		require.NoError(t, err)
		run(t, r, func() bool { return len(outcomes(t, db, "a")) == 5 })
		assert.Equal(t, durable.Rejected, outcomes(t, db, "a")["3 hopeless"])
		last := published.all[len(published.all)-1]
		assert.Equal(t, "1 bad", last.Effect.ID)
		assert.True(t, last.Repeated)
		page, err = db.ListParked(t.Context(), relay.ListParked{})
		require.NoError(t, err)
		assert.Empty(t, page.Parked)
		for _, resolve := range []func(context.Context, relay.ResolveParked) (relay.Settled, error){db.RetryParked, db.SkipParked} {
			_, err = resolve(t.Context(), retry)
			var notParked *relay.NotParkedError
			require.ErrorAs(t, err, &notParked)
		}
	})
}

// A timer is an effect with a time. It holds up no others.
func TestRelayWaitsForTimers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		began := time.Now()
		commit(t, db, "a", 0, durable.Intent{ID: "1", NotBefore: began.Add(time.Hour)}, durable.Intent{ID: "2"}, durable.Intent{ID: "3", NotBefore: began.Add(time.Minute), Kind: "timer"})
		var published receiver
		var at []time.Duration
		runFor(t, relay.New(db, relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
			at = append(at, time.Since(began).Truncate(2*time.Second))
			return published.Publish(ctx, p)
		}), relay.Options{}), time.Hour+time.Minute)
		assert.Len(t, outcomes(t, db, "a"), 3)
		assert.Equal(t, []string{"2", "3", "1"}, published.ids("a"))
		assert.Equal(t, []time.Duration{0, time.Minute, time.Hour}, at)
	})
}

// Relays for different kinds share an owner, and keep the order of its effects.
func TestRelaysDivideTheKinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for m := range 5 {
			commit(t, db, "a", m, durable.Intent{ID: fmt.Sprint(m, "a"), Kind: "mail"}, durable.Intent{ID: fmt.Sprint(m, "b")})
		}
		var published receiver
		kinds := func(want string) relay.Publisher {
			return relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
				assert.Equal(t, want, p.Effect.Kind)
				return published.Publish(ctx, p)
			})
		}
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- relay.New(db, kinds("mail"), relay.Options{Kinds: []string{"mail"}}).Run(ctx) }()
		run(t, relay.New(db, kinds(""), relay.Options{Kinds: []string{""}}), func() bool { return len(outcomes(t, db, "a")) == 10 })
		stop()
		require.Error(t, <-done)
		assert.True(t, slices.IsSorted(published.ids("a")), published.ids("a"))
	})
}

// After a crash another relay publishes again, unless the receiver knows the effect.
func TestRelayAsksBeforeItRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, durable.Intent{ID: "1"}, durable.Intent{ID: "2"})
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "crashes"})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		commit(t, db, "a", 1, durable.Intent{ID: "3"})
		var published receiver
		var asked []string
		run(t, relay.New(db, &published, relay.Options{Lookup: func(_ context.Context, p relay.Publication) (durable.Outcome, error) {
			asked = append(asked, p.Effect.ID)
			if p.Effect.ID == "1" {
				return durable.Rejected, nil
			}
			return "", nil
		}}), func() bool { return len(outcomes(t, db, "a")) == 3 })
		assert.Equal(t, []string{"1", "2"}, asked)
		assert.Equal(t, []string{"2", "3"}, published.ids("a"))
		assert.Equal(t, durable.Rejected, outcomes(t, db, "a")["1"])
		_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Results: []relay.Result{{EffectID: "1", Outcome: durable.Applied}}})
		var lost *relay.LeaseLostError
		require.ErrorAs(t, err, &lost)
	})
}

// What is published into the database is committed with the receipt.
func TestTxRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, durable.Intent{ID: "1"}, durable.Intent{ID: "2"}, durable.Intent{ID: "3"}, durable.Intent{ID: "4"})
		fails := 2
		r := relay.NewTx(db, func(ctx context.Context, tx *memory.Tx, p relay.Publication) error {
			if err := tx.Record(ctx, "send", p.ID, p.Effect.ID); err != nil {
				return err
			}
			switch {
			case p.Effect.ID == "2" && fails > 0:
				fails--
				return errors.New("not now")
			case p.Effect.ID == "3":
				return relay.Rejected(errors.New("no"))
			}
			return nil
		}, relay.Options{})
		run(t, r, func() bool { return len(outcomes(t, db, "a")) == 4 })
		assert.Equal(t, durable.Rejected, outcomes(t, db, "a")["3"])
		jobs, err := db.ListOccurrences(t.Context(), listAll)
		require.NoError(t, err)
		assert.Len(t, jobs.Occurrences, 3)
	})
}

var listAll = occurrence.ListOccurrences{Scope: countersign.DefaultScope()}

// A publisher that panics or fails in its transaction is a failure like any other.
func TestTxRelayParksWhatPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, durable.Intent{ID: "1"}, durable.Intent{ID: "2"})
		calls := 0
		r := relay.NewTx(db, func(_ context.Context, _ *memory.Tx, p relay.Publication) error {
			if p.Effect.ID == "1" {
				calls++
				panic("bad")
			}
			return nil
		}, relay.Options{AttemptLimit: 3, Lookup: func(context.Context, relay.Publication) (durable.Outcome, error) { return durable.Applied, nil }})
		run(t, r, func() bool { return len(outcomes(t, db, "a")) == 1 })
		assert.LessOrEqual(t, calls, 6)
		page, err := db.ListParked(t.Context(), relay.ListParked{})
		require.NoError(t, err)
		require.Len(t, page.Parked, 1)
		assert.Contains(t, page.Parked[0].Error, "panic: bad")
	})
}

// What is published is recorded later if the database has failed, as long as the lease is renewed.
func TestRelayRecordsWhatItHasPublished(t *testing.T) {
	for name, ids := range map[string][]string{"the settlement fails": {"1"}, "a renewal fails": {"1", "2"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				for message, id := range ids {
					commit(t, db, "a", message, durable.Intent{ID: id})
				}
				var published receiver
				failing := &failsOnce{Store: adapter.Of(db)}
				run(t, relay.New(failing, relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
					time.Sleep(40 * time.Second) // longer than the first lease
					return published.Publish(ctx, p)
				}), relay.Options{Timeout: time.Minute}), func() bool { return len(outcomes(t, db, "a")) == len(ids) })
				assert.Equal(t, ids, published.ids("a"))
				assert.True(t, failing.failed.Load())
			})
		})
	}
}

type failsOnce struct {
	relay.Store
	failed atomic.Bool
}

func (f *failsOnce) SettleEffects(ctx context.Context, req relay.SettleEffects) (relay.Settled, error) {
	if len(req.Results) > 0 && f.failed.CompareAndSwap(false, true) {
		return relay.Settled{}, &store.UnavailableError{Reason: "for a moment", Err: errors.New("lost")}
	}
	return f.Store.SettleEffects(ctx, req)
}
