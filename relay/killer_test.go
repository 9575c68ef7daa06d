package relay_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A crashLoop starts a process again and again. Each payload that begins with "killer" kills it.
type crashLoop struct {
	t        *testing.T
	database *countersigntest.Database[*memory.Store]
	db       *memory.Store // of the process that runs, or of the next one
	options  relay.Options
	kinds    [][]string // of the process's relays
	inTx     bool
	latency  time.Duration // of the receiver

	mu        sync.Mutex
	deaths    int
	calls     map[string]int // by payload
	published map[string]int // the deaths before each payload has first arrived
	order     []string
}

func newCrashLoop(t *testing.T) *crashLoop {
	database := countersigntest.Memory(t)
	return &crashLoop{
		t: t, database: database, db: database.Open(), kinds: [][]string{nil}, latency: 200 * time.Millisecond,
		options: relay.Options{Logger: silent, StopTimeout: time.Millisecond},
		calls:   map[string]int{}, published: map[string]int{},
	}
}

func (c *crashLoop) send(kind, key string, payloads ...string) {
	for _, text := range payloads {
		require.NoError(c.t, relay.Send(c.t.Context(), c.db, relay.Message{Kind: kind, Key: key, Payload: []byte(text)}))
	}
}

func numbered(name string, n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprint(name, i))
	}
	return all
}

// live runs one process until it dies, or for some time, and then kills it. It reports whether it has died by itself.
func (c *crashLoop) live(most time.Duration) (hasDied bool) {
	ctx, stop := context.WithCancel(c.t.Context())
	die := sync.OnceFunc(func() {
		c.database.Kill()
		stop()
	})
	publish := func(_ context.Context, p relay.Publication) error {
		text := string(p.Effect.Payload.Bytes)
		c.mu.Lock()
		c.calls[text]++
		c.mu.Unlock()
		if strings.HasPrefix(text, "killer") {
			time.Sleep(c.latency / 2)
			die()
		}
		select {
		case <-ctx.Done():
			return errors.New("the process is dead")
		case <-time.After(c.latency):
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if _, isKnown := c.published[text]; !isKnown {
			c.published[text] = c.deaths
			c.order = append(c.order, text)
		}
		return nil
	}
	var relays sync.WaitGroup
	for _, kinds := range c.kinds {
		o := c.options
		o.Kinds = kinds
		r := relay.New(c.db, relay.PublisherFunc(publish), o)
		if c.inTx {
			r = relay.NewTx(c.db, func(ctx context.Context, _ *memory.Tx, p relay.Publication) error { return publish(ctx, p) }, o)
		}
		relays.Go(func() { assert.Error(c.t, r.Run(ctx)) })
	}
	select {
	case <-ctx.Done():
		hasDied = true
	case <-time.After(most):
		die()
	}
	relays.Wait()
	time.Sleep(c.latency) // until the last publisher has returned
	c.mu.Lock()
	c.deaths++
	c.mu.Unlock()
	c.database.Advance(time.Minute)
	c.db = c.database.Open()
	return hasDied
}

// outlast starts processes until one survives, and returns what is parked.
func (c *crashLoop) outlast() (parked []string) {
	for c.live(time.Minute) {
		require.Less(c.t, c.deaths, 3*relay.DefaultAttemptLimit, "the crashes don't end")
	}
	page, err := c.db.ListParked(c.t.Context(), relay.ListParked{})
	require.NoError(c.t, err)
	for _, p := range page.Parked {
		parked = append(parked, string(p.Effect.Payload.Bytes))
	}
	return parked
}

// assertUnharmed checks that the payloads have arrived after a few crashes.
func (c *crashLoop) assertUnharmed(payloads []string) {
	for _, text := range payloads {
		require.Contains(c.t, c.published, text)
		assert.LessOrEqual(c.t, c.calls[text], 4, "calls for %s", text)
		assert.Less(c.t, c.published[text], 10, "deaths before %s", text)
	}
}

func TestKillerIsParkedAloneAmongMessagesWithoutKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrashLoop(t)
		healthy := numbered("healthy", 150)
		c.send("orders", "", slices.Concat([]string{"killer 1", "killer 2"}, healthy)...)
		assert.ElementsMatch(t, []string{"killer 1", "killer 2"}, c.outlast())
		assert.Equal(t, relay.DefaultAttemptLimit, c.calls["killer 1"])
		c.assertUnharmed(healthy)
	})
}

func TestKillerIsParkedAloneAnywhereInItsKey(t *testing.T) {
	for _, inTx := range []bool{false, true} {
		for place := range 3 {
			t.Run(fmt.Sprint("in a transaction ", inTx, ", place ", place), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCrashLoop(t)
					c.inTx = inTx
					others := numbered("other", 6)
					c.send("orders", "a", slices.Insert([]string{"a0", "a1"}, place, "killer")...)
					c.send("orders", "b", others...)
					assert.Equal(t, []string{"killer"}, c.outlast())
					assert.Equal(t, []string{"a0", "a1"}[:place], slices.DeleteFunc(c.order, func(text string) bool { return text[0] != 'a' }))
					for _, text := range others {
						assert.Contains(t, c.published, text)
					}
					if !inTx { // transactions in memory wait for each other
						c.assertUnharmed(others)
					}
				})
			})
		}
	}
}

func TestKillerHarmsNoOtherRelayOfItsProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrashLoop(t)
		c.kinds = [][]string{{"orders"}, {"mail"}}
		healthy := numbered("mail", 5)
		c.send("orders", "", "killer")
		c.send("mail", "", healthy...)
		assert.Equal(t, []string{"killer"}, c.outlast())
		c.assertUnharmed(healthy)
	})
}

func TestKillerUsesUpNoAttemptsOfOtherOwners(t *testing.T) {
	for _, limit := range []int{2, 3, 5} {
		synctest.Test(t, func(t *testing.T) {
			c := newCrashLoop(t)
			c.options.AttemptLimit = limit
			commit(t, c.db, "late", 0, durable.Intent{ID: "before"}, durable.Intent{ID: "killer 1"})
			commit(t, c.db, "first", 0, durable.Intent{ID: "killer 2"}, durable.Intent{ID: "next"})
			healthy := numbered("healthy", 10)
			for _, id := range healthy {
				commit(t, c.db, id, 0, durable.Intent{ID: id})
			}
			assert.ElementsMatch(t, []string{"killer 1", "killer 2"}, c.outlast(), "limit %d", limit)
			assert.Equal(t, limit, c.calls["killer 2"])
			assert.Len(t, c.published, len(healthy)+2)
		})
	}
}

// The killer is due whenever a process starts.
func TestNewMessagesGoBeforeAKnownKiller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrashLoop(t)
		c.send("orders", "", "killer")
		for range 5 {
			require.True(t, c.live(time.Minute))
		}
		healthy := numbered("healthy", 250)
		c.send("orders", "", healthy...)
		require.True(t, c.live(time.Minute))
		for _, text := range healthy {
			assert.Equal(t, 1, c.calls[text], text)
		}
		assert.Len(t, c.published, len(healthy))
	})
}

func TestBacklogDoesNotKeepASuspectWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrashLoop(t)
		c.options.Concurrency = 2
		c.send("orders", "", "unlucky")
		for range 3 {
			c.live(c.latency / 2)
		}
		c.send("orders", "", numbered("new", 200)...)
		c.live(5 * time.Second)
		assert.Contains(t, c.published, "unlucky")
		assert.Less(t, len(c.published), 200, "the backlog has ended too early for this test")
	})
}

func TestOneCrashDoesNotSlowDownTheRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrashLoop(t)
		c.options.AttemptLimit = 1 // it does not count for messages
		c.send("orders", "", numbered("healthy", 50)...)
		c.live(c.latency / 2)
		c.live(c.latency * 3 / 2)
		assert.Len(t, c.published, 50)
	})
}

func TestSuspectsKeepNoNewMessageWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrashLoop(t)
		c.send("orders", "", numbered("suspect", 90)...)
		for range 2 {
			c.live(c.latency / 2)
		}
		c.options.Concurrency = 2 // the suspects fill several pages
		c.send("orders", "a", numbered("new", 2)...)
		_, err := c.db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimOwner(t, c.db, relay.OwnerOfKey("a"))})
		require.NoError(t, err) // now only its lease leads to the key
		c.live(4 * c.latency)
		assert.Contains(t, c.published, "new1")
		assert.Empty(t, c.outlast())
		assert.Len(t, c.published, 92)
	})
}

// claimOwner claims all owners, and gives back all but one.
func claimOwner(t *testing.T, db relay.Store, owner string) (lease relay.Lease) {
	all, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: relay.MaxOwners})
	require.NoError(t, err)
	for _, c := range all {
		if c.Owner == owner {
			lease = c.Lease
			continue
		}
		_, err := db.SettleEffects(t.Context(), relay.SettleEffects{Lease: c.Lease})
		require.NoError(t, err)
	}
	return lease
}

func TestOnlyLostAttemptsSinceTheLastFailureParkAMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrashLoop(t)
		c.send("orders", "", "killer", "healthy")
		for range relay.DefaultAttemptLimit + 10 { // the broker is away
			all, err := c.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 2})
			require.NoError(t, err)
			require.Len(t, all, 2)
			for _, claimed := range all {
				failure := relay.SettleEffects{Lease: claimed.Lease, Failed: claimed.Publications[0].Effect.ID, Error: "no broker"}
				_, err = c.db.SettleEffects(t.Context(), failure)
				require.NoError(t, err)
			}
			c.database.Advance(relay.LongestRetry)
		}
		assert.Equal(t, []string{"killer"}, c.outlast())
		assert.Equal(t, relay.DefaultAttemptLimit, c.calls["killer"])
		c.assertUnharmed([]string{"healthy"})
		page, err := c.db.ListParked(t.Context(), relay.ListParked{})
		require.NoError(t, err)
		assert.Equal(t, "attempts that have ended without any news: 50, after this error: no broker", page.Parked[0].Error)
	})
}
