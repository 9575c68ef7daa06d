package relay_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var silent = slog.New(slog.DiscardHandler)

func message(key, text string) relay.Message {
	return relay.Message{Kind: "orders", Key: key, Payload: []byte(text)}
}

func (l *receiver) payloads() (all []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.all {
		all = append(all, string(p.Effect.Payload.Bytes))
	}
	return all
}

func claimOne(t *testing.T, db relay.Store) relay.Claimed {
	t.Helper()
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 10})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	return claimed[0]
}

func TestBrokerCanBeAwayForADay(t *testing.T) {
	tier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, relay.Send(t.Context(), db, message("a", "1"), message("a", "2")))
		back := time.Now().Add(24 * time.Hour)
		var got receiver
		publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
			if time.Now().Before(back) {
				return errors.New("")
			}
			return got.Publish(ctx, p)
		})
		ctx, stop := context.WithDeadline(t.Context(), back.Add(relay.LongestRetry+time.Minute))
		defer stop()
		require.ErrorIs(t, relay.New(db, publisher, relay.Options{AttemptLimit: 1, Logger: silent}).Run(ctx), context.DeadlineExceeded)
		assert.Equal(t, []string{"1", "2"}, got.payloads())
	})
}

func TestMessageThatCanNeverBeSentIsParked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, relay.Send(t.Context(), db, message("a", "too large"), message("a", "held"), message("b", "next")))
		var got receiver
		publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
			if string(p.Effect.Payload.Bytes) == "too large" {
				return relay.Never(errors.New("too large"))
			}
			return got.Publish(ctx, p)
		})
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		require.ErrorIs(t, relay.New(db, publisher, relay.Options{Logger: silent}).Run(ctx), context.DeadlineExceeded)
		assert.Equal(t, []string{"next"}, got.payloads())
		page, err := db.ListParked(t.Context(), relay.ListParked{})
		require.NoError(t, err)
		require.Len(t, page.Parked, 1)
		assert.Equal(t, relay.OwnerOfKey("a"), page.Parked[0].Owner)
		assert.True(t, page.Parked[0].HoldsKey)
	})
}

func TestSendRepeatsALostCommitAndStoresOnce(t *testing.T) {
	isLost := true
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Faults: func(commits bool) (refused, lost error) {
		if !commits || !isLost {
			return nil, nil
		}
		isLost = false
		return nil, errors.New("the reply is lost")
	}})
	require.NoError(t, relay.Send(t.Context(), db, message("a", "1")))
	require.False(t, isLost)
	assert.Len(t, claimOne(t, db).Publications, 1)
}

func TestMessageBelongsToTheTenantOfItsRequest(t *testing.T) {
	db := memory.New()
	send := func(tenant string) error {
		ctx := countersign.WithTenant(t.Context(), countersign.Namespace{EventStore: "shop", Name: tenant})
		return relay.Send(ctx, db, message("a", "1"))
	}
	for _, invalid := range []string{"a\x00", "\xff", strings.Repeat("x", countersign.MaxIdentityBytes+1)} {
		assert.ErrorIs(t, send(invalid), countersign.ErrMalformed)
	}
	require.NoError(t, send("acme"))
	sent, err := db.ListEffects(t.Context(), relay.ListEffects{Owner: claimOne(t, db).Owner})
	require.NoError(t, err)
	require.Len(t, sent, 1)
	assert.Equal(t, "acme", sent[0].Origin.Tenant)
}

func TestIDsOfMessagesNeverRepeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the clock stands still
		ids := map[string]bool{}
		for range 2 {
			db := memory.New()
			named := relay.Message{Kind: "orders", Key: "a", ID: "42"}
			require.NoError(t, relay.Send(t.Context(), db, named, message("a", "1")))
			sent := claimOne(t, db).Publications
			ids[sent[0].ID] = true        // of two services
			ids[sent[1].Effect.ID] = true // before and after a restore, when the store's id is the same
		}
		assert.Len(t, ids, 4)
	})
}

func TestMalformedMessagesAreRefused(t *testing.T) {
	db := memory.New()
	long := strings.Repeat("x", relay.MaxKeyBytes+1)
	largest := relay.Message{Kind: "k", Payload: make([]byte, durable.MaxPayloadBytes)}
	for name, messages := range map[string][]relay.Message{
		"no kind":       {{Key: "a"}},
		"long key":      {{Kind: "k", Key: long}},
		"long id":       {{Kind: "k", ID: long}},
		"binary key":    {{Kind: "k", Key: "\xff"}},
		"large payload": {{Kind: "k", Payload: make([]byte, durable.MaxPayloadBytes+1)}},
		"large call":    {largest, largest, largest},
		"many":          slices.Repeat([]relay.Message{{Kind: "k"}}, durable.MaxCommitItems),
	} {
		assert.ErrorIs(t, relay.Send(t.Context(), db, append(messages, message("a", "sound"))...), countersign.ErrRefused, name)
	}
	assert.ErrorIs(t, relay.Send(t.Context(), nil, message("a", "1")), countersign.ErrRefused)
	backlog, err := db.ReadBacklog(t.Context())
	require.NoError(t, err)
	assert.Empty(t, backlog)
}

func TestHTTPPublisherSendsBytesAndKey(t *testing.T) {
	type request struct {
		body string
		key  []string
	}
	got := make(chan request, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got <- request{string(body), r.Header.Values(relay.HeaderKey)}
	}))
	defer server.Close()
	for key, want := range map[string]request{"": {body: ""}, "order\n42": {body: "\x00\xff", key: []string{"order%0A42"}}} {
		db := memory.New()
		require.NoError(t, relay.Send(t.Context(), db, message(key, want.body)))
		require.NoError(t, (&relay.HTTPPublisher{URL: server.URL}).Publish(t.Context(), claimOne(t, db).Publications[0]))
		assert.Equal(t, want, <-got)
	}
}

func TestReasonOfARejectionIsStoredAndGoesToTheDefaultLogger(t *testing.T) {
	rejection := relay.Rejected(errors.New("unknown mailbox"))
	for name, newRelay := range map[string]func(db *memory.Store) *relay.Relay{
		"New": func(db *memory.Store) *relay.Relay {
			return relay.New(db, relay.PublisherFunc(func(context.Context, relay.Publication) error { return rejection }), relay.Options{})
		},
		"NewTx": func(db *memory.Store) *relay.Relay {
			return relay.NewTx(db, func(context.Context, *memory.Tx, relay.Publication) error { return rejection }, relay.Options{})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log bytes.Buffer
			defer slog.SetDefault(slog.Default())
			slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
			db := memory.New()
			commit(t, db, "order", 1, durable.Intent{ID: "mail"})
			run(t, newRelay(db), func() bool { return outcomes(t, db, "order")["mail"] == durable.Rejected })
			effects, err := db.ListEffects(t.Context(), relay.ListEffects{Owner: "order"})
			require.NoError(t, err)
			assert.Equal(t, "unknown mailbox", effects[0].Error, name)
			assert.Equal(t, 1, strings.Count(log.String(), "unknown mailbox"), name)
		})
	}
}

func TestEachJobOfABatchNamesItsOwnCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "order", 1, durable.Intent{ID: "confirm"}, durable.Intent{ID: "invoice"})
		r := relay.NewTx(db, func(ctx context.Context, tx *memory.Tx, p relay.Publication) error {
			return tx.Record(ctx, "send", p.ID, p.Effect.ID)
		}, relay.Options{})
		run(t, r, func() bool { return len(outcomes(t, db, "order")) == 2 })
		for _, job := range countersigntest.Jobs[string](t, db, "send", 2) {
			assert.Equal(t, countersign.NewSubject(countersign.EffectSubject, "order", job.Payload), job.Cause)
		}
	})
}

func TestOwnersOfManyMessagesArePruned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "order", 1) // its id follows the reserved ones
		require.NoError(t, relay.Send(t.Context(), db, slices.Repeat([]relay.Message{message("", "1")}, 600)...))
		var got receiver
		run(t, relay.New(db, &got, relay.Options{}), func() bool { return len(got.payloads()) == 600 })
		time.Sleep(time.Hour)
		_, err := retention.PruneAll(t.Context(), db, retention.Policy{Effects: time.Minute}, nil)
		require.NoError(t, err)
		var export strings.Builder
		require.NoError(t, storeadmin.Export(t.Context(), db.Store, &export))
		assert.Equal(t, 1, strings.Count(export.String(), `"owner_id"`))
	})
}
