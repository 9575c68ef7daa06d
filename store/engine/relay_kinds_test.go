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

// A pollCounter counts the rows that are read outside of transactions.
type pollCounter struct {
	driver.Driver
	rows int
}

func (c *pollCounter) Read(ctx context.Context, reads ...*driver.Read) error {
	err := c.Driver.Read(ctx, reads...)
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
