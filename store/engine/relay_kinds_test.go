package engine_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func commitOwnersOfKind(t *testing.T, db engine.Store, kind string, owners int) {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	for n := range owners {
		_, err := db.CommitOwner(t.Context(), durable.Commit{
			Owner: fmt.Sprint(kind, "/", n), Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
			Effects: []durable.Intent{{ID: "e", Kind: kind, Payload: payload}},
		})
		require.NoError(t, err)
	}
}

// A pollCounter counts the reads outside of transactions, and their rows.
type pollCounter struct {
	driver.Driver
	calls, rows int
}

func (c *pollCounter) Read(ctx context.Context, reads ...*driver.Read) error {
	err := c.Driver.Read(ctx, reads...)
	c.calls++
	for _, r := range reads {
		c.rows += r.Found.Len()
	}
	return err
}

// What a claim reads is also what a relay keeps in memory.
func TestClaimBehindABacklogReadsNoMoreIfItGrows(t *testing.T) {
	rowsBehind := func(backlog int) int {
		c := &pollCounter{Driver: engine.DriverOf(usedStore(t).Store)}
		db := engine.New(c, engine.Options{BusyTimeout: time.Minute})
		commitOwnersOfKind(t, db, "hook", backlog)
		commitOwnersOfKind(t, db, "mail", 3)
		c.rows = 0
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 5, KindLimits: map[string]int{"hook": 0}})
		require.NoError(t, err)
		require.Len(t, claimed, 3)
		return c.rows
	}
	assert.Equal(t, rowsBehind(100), rowsBehind(1000))
}

// A walk reads ahead the pages that the last one has needed. New kinds turn up before, between and behind these.
func TestPagesThatAreReadAheadHideNoKind(t *testing.T) {
	c := &pollCounter{Driver: engine.DriverOf(usedStore(t).Store)}
	db := engine.New(c, engine.Options{BusyTimeout: time.Minute})
	limits := map[string]int{"b": 0, "d": 0}
	claim := func() (kinds []string) {
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 5, KindLimits: limits, Lease: relay.MaxLease})
		require.NoError(t, err)
		for _, owner := range claimed {
			kinds = append(kinds, owner.Publications[0].Effect.Kind)
		}
		return kinds
	}
	commitOwnersOfKind(t, db, "b", 40)
	commitOwnersOfKind(t, db, "d", 40)
	require.Empty(t, claim())
	c.calls = 0
	require.Empty(t, claim())
	assert.Equal(t, 1, c.calls, "for three pages")

	for _, kind := range []string{"a", "c", "e"} {
		commitOwnersOfKind(t, db, kind, 1)
		assert.Equal(t, []string{kind}, claim())
	}
	limits["bb"] = 0
	commitOwnersOfKind(t, db, "bb", 40)
	commitOwnersOfKind(t, db, "bc", 1)
	assert.Equal(t, []string{"bc"}, claim(), "behind a new backlog")
}

// One walk covers only some of these kinds, and the next one goes on from there.
func TestClaimsReachEachOfManyKinds(t *testing.T) {
	db := memory.New().Store
	limits := map[string]int{}
	for n := range 400 {
		kind := fmt.Sprintf("hook %03d", n)
		limits[kind] = 0
		commitOwnersOfKind(t, db, kind, 1+n%3)
	}
	for _, kind := range []string{"mail", "hook 250 mail", "hook 101 mail"} {
		commitOwnersOfKind(t, db, kind, 1)
		found := 0
		for range 10 {
			claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 5, KindLimits: limits, Lease: relay.MaxLease})
			require.NoError(t, err)
			found += len(claimed)
		}
		assert.Equal(t, 1, found, kind)
	}
}
