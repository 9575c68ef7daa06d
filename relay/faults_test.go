package relay_test

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func commitBig(t testing.TB, db durable.Store, owner string, size int, ids ...string) {
	t.Helper()
	c := durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload("event"))}
	for _, id := range ids {
		p := payload("small")
		if size > 0 {
			p.Bytes = bytes.Repeat([]byte("x"), size)
		}
		size = 0
		c.Effects = append(c.Effects, durable.Intent{ID: id, Payload: p})
	}
	_, err := db.CommitOwner(t.Context(), c)
	require.NoError(t, err)
}

// runFor runs a relay for some virtual time.
func runFor(t *testing.T, r *relay.Relay, d time.Duration) {
	t.Helper()
	ctx, stop := context.WithTimeout(t.Context(), d)
	defer stop()
	require.Error(t, r.Run(ctx))
}

func verified(t *testing.T, db *memory.Store) {
	t.Helper()
	found, err := storeadmin.Verify(t.Context(), db.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, found)
}

// An owner behind a page that was full is published later.
func TestLargeEffectsOfSeveralOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for n := range 4 {
			commitBig(t, db, fmt.Sprint("o", n), durable.MaxPayloadBytes, "e")
		}
		var published receiver
		runFor(t, relay.New(db, &published, relay.Options{}), time.Hour)
		assert.Equal(t, 4, len(published.all)) //nolint:testifylint // the payloads are large
		verified(t, db)
	})
}

// An effect that is parked when the page is full doesn't hide the next one of its owner.
func TestParkedBehindACutPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commitBig(t, db, "a", durable.MaxPayloadBytes, "1")
		commitBig(t, db, "b", durable.MaxPayloadBytes, "1", "2")
		for range 2 { // both leases end without any news
			c, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "crashes", AttemptLimit: 1})
			require.NoError(t, err)
			require.Len(t, c, 1)
		}
		time.Sleep(time.Minute)
		for range 10 {
			all, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 10, AttemptLimit: 1})
			require.NoError(t, err)
			for _, c := range all {
				_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: c.Publications[0].Effect.ID, Outcome: durable.Applied}}})
				require.NoError(t, err)
			}
			time.Sleep(time.Hour)
		}
		assert.Equal(t, durable.Applied, outcomes(t, db, "b")["2"])
		verified(t, db)
	})
}

// An effect can be sent again although the last lease of its owner ended without any news.
func TestRetryAfterALeaseWithoutNews(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, durable.Intent{ID: "1"}, durable.Intent{ID: "2"})
		c, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: c[0].Lease, Failed: "1", Error: "no", Park: true})
		require.NoError(t, err)
		c, err = db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "crashes"})
		require.NoError(t, err)
		require.Equal(t, "2", c[0].Publications[0].Effect.ID)
		_, err = db.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "a", Receipt: durable.TerminalReceipt{ID: "by hand", EffectID: "2", Outcome: durable.Applied, Payload: payload("")}})
		require.NoError(t, err)
		var published receiver
		runFor(t, relay.New(db, &published, relay.Options{}), time.Hour)
		require.Empty(t, published.all)
		_, err = db.RetryParked(t.Context(), relay.ResolveParked{Owner: "a", EffectID: "1", Operator: "ann"})
		require.NoError(t, err)
		runFor(t, relay.New(db, &published, relay.Options{}), time.Hour)
		assert.Equal(t, []string{"1"}, published.ids("a"), "the retried effect is never published")
		verified(t, db)
	})
}

// A redirect must not turn the request into a GET without the payload.
func TestRedirect(t *testing.T) {
	var got []string
	mux := http.NewServeMux()
	mux.HandleFunc("/old", func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/new", http.StatusMovedPermanently) })
	mux.HandleFunc("/new", func(_ http.ResponseWriter, r *http.Request) {
		var b bytes.Buffer
		_, _ = b.ReadFrom(r.Body)
		got = append(got, r.Method+" "+b.String())
	})
	s := httptest.NewServer(mux)
	defer s.Close()
	err := (&relay.HTTPPublisher{URL: s.URL + "/old"}).Publish(t.Context(), relay.Publication{ID: "i", Owner: "o", Effect: durable.Effect{ID: "e", Payload: payload("pay 5")}})
	require.Error(t, err)
	assert.Empty(t, got)
}

// An effect can be skipped, or says why not, although another receipt has its id.
func TestSkipWithATakenReceiptID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, durable.Intent{ID: "1"}, durable.Intent{ID: "2"})
		_, err := db.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "a", Receipt: durable.TerminalReceipt{ID: "2", EffectID: "1", Outcome: durable.Applied, Payload: payload("")}})
		require.NoError(t, err)
		var published receiver
		runFor(t, relay.New(db, &published, relay.Options{}), time.Hour)
		page, err := db.ListParked(t.Context(), relay.ListParked{})
		require.NoError(t, err)
		require.Len(t, page.Parked, 1)
		_, err = db.SkipParked(t.Context(), relay.ResolveParked{Owner: "a", EffectID: "2", Operator: "ann"})
		page, _ = db.ListParked(t.Context(), relay.ListParked{})
		assert.True(t, err != nil || len(page.Parked) == 0, "it was skipped without an error, and is still parked: %+v", page.Parked)
	})
}

// The attempts before a restart of the relay count.
func TestAttemptsAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, durable.Intent{ID: "1"}, durable.Intent{ID: "2"})
		var attempts []int
		for range 20 { // it hangs until its context ends; the relay is restarted every two minutes
			runFor(t, relay.New(db, relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
				attempts = append(attempts, p.Attempt)
				<-ctx.Done()
				return ctx.Err()
			}), relay.Options{AttemptLimit: 5, StopTimeout: time.Second}), 2*time.Minute)
		}
		page, err := db.ListParked(t.Context(), relay.ListParked{})
		require.NoError(t, err)
		assert.NotEmpty(t, page.Parked, "after %d attempts with the limit 5: %v", len(attempts), attempts)
	})
}

// A steppedClock goes back a little once, as when the time is corrected.
type steppedClock struct {
	due time.Time

	mu   sync.Mutex
	back time.Duration
}

func (c *steppedClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now().Add(-c.back)
	if c.back == 0 && !now.Before(c.due) {
		c.back = 5 * time.Millisecond // from the next call on
	}
	return now
}

// The clock goes back a little between the search for due effects and the claim.
func TestTimerAndACorrectedClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		due := time.Now().Add(90 * time.Second) // no report of the process reads the clock then
		db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: &steppedClock{due: due}})
		commit(t, db, "a", 0, durable.Intent{ID: "timer", NotBefore: due})
		var published receiver
		runFor(t, relay.New(db, &published, relay.Options{}), time.Hour)
		assert.Equal(t, []string{"timer"}, published.ids("a"), "the timer is lost")
		verified(t, db)
	})
}

// Transactions of a relay that wait for one another are no failures of the effects.
func TestOwnTransactionsAreFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for n := range 100 {
			commit(t, db, fmt.Sprint(n), 0, durable.Intent{ID: "e"})
		}
		calls := 0
		r := relay.NewTx(db, func(context.Context, *memory.Tx, relay.Publication) error {
			calls++
			time.Sleep(300 * time.Millisecond)
			return nil // it never fails
		}, relay.Options{AttemptLimit: 3})
		runFor(t, r, time.Hour)
		page, err := db.ListParked(t.Context(), relay.ListParked{})
		require.NoError(t, err)
		assert.Equal(t, 0, len(page.Parked), "%d calls", calls) //nolint:testifylint // there are many
	})
}
