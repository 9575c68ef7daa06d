package engine_test

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A backedUpDriver counts what Postgres would read of due owners and timers beside an old snapshot: each entry that was
// ever written.
type backedUpDriver struct {
	driver.Driver
	snapshot int64
	lateness time.Duration // of the next transactions: they commit this long after their time
	entries  map[*driver.Table][]indexEntry
	read     int
}

type indexEntry struct {
	kind string
	at   int64
}

func (d *backedUpDriver) OldestSnapshot(context.Context) (int64, error) { return d.snapshot, nil }

func (d *backedUpDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, backedUpTx{tx, d}) })
}

func (d *backedUpDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	err := d.Driver.Read(ctx, reads...)
	for _, r := range reads {
		isRange := r.Table.Name == "timers" || r.Index != nil && r.Index.Name == "owners_due" && (r.Equal > 0 || r.Below != nil)
		if isRange && d.entries[r.Table] != nil {
			d.scan(ctx, r)
		}
	}
	return err
}

// scan repeats each look-up by itself, to obey its bound and to count the entries that it passes.
func (d *backedUpDriver) scan(ctx context.Context, r *driver.Read) {
	r.Found.Values = nil
	for i := range r.LookUps.Len() {
		given := r.LookUps.Row(i)
		one := driver.Read{Query: r.Query, LookUps: driver.Rows{Width: len(given), Values: given}, Limit: r.Limit}
		_ = d.Driver.Read(ctx, &one) // the caller has returned the error
		isByKind := r.Table.Columns[r.Order()[0]].Type == driver.Text
		key := func(e indexEntry) []any {
			if isByKind {
				return []any{e.kind, e.at}
			}
			return []any{e.at}
		}
		until := int64(math.MaxInt64)
		if r.Until != nil {
			until = r.Until[i]
		}
		isNeeded := func(e indexEntry) bool { return e.at <= until && (r.Below == nil || e.kind < r.Below[i]) }
		var end []any // the last entry of a full page
		for n := range one.Found.Len() {
			if e := entryOf(r.Table, r.Shown(), one.Found.Row(n)); isNeeded(e) {
				copy(r.Add(), one.Found.Row(n))
				if n == r.Limit-1 {
					end = key(e)
				}
			}
		}
		for _, e := range d.entries[r.Table] {
			k := key(e)
			isAfterStart := r.After == 0 || driver.Compare(k[:min(len(k), len(given))], given) > 0
			isInRange := driver.Compare(k[:r.Equal], given[:r.Equal]) == 0 && isAfterStart && isNeeded(e)
			if isInRange && (end == nil || driver.Compare(k, end) <= 0) {
				d.read++
			}
		}
	}
}

func entryOf(t *driver.Table, columns []int, row []any) (e indexEntry) {
	for i, c := range columns {
		switch t.Columns[c].Name {
		case "kind", "due_kind":
			e.kind, _ = row[i].(string)
		case "at", "due_at":
			e.at, _ = row[i].(int64)
		}
	}
	return e
}

type backedUpTx struct {
	driver.Tx
	d *backedUpDriver
}

func (tx backedUpTx) Now(ctx context.Context) (time.Time, error) {
	now, err := tx.Tx.Now(ctx)
	return now.Add(-tx.d.lateness), err
}

func (tx backedUpTx) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		isQueue := w.Table.Name == "timers" || w.Table.Name == "owners"
		for i := 0; isQueue && w.Kind != driver.Delete && i < w.Len(); i++ {
			if e := entryOf(w.Table, w.Given(), w.Row(i)); e.at != 0 {
				tx.d.entries[w.Table] = append(tx.d.entries[w.Table], e)
			}
		}
	}
	return tx.Tx.Write(ctx, writes...)
}

// A backedUpOutbox is a store during a backup, and a relay's request.
type backedUpOutbox struct {
	*testing.T
	db      engine.Store
	driver  *backedUpDriver
	request relay.ClaimEffects
}

func newBackedUpOutbox(t *testing.T, request relay.ClaimEffects) *backedUpOutbox {
	d := &backedUpDriver{Driver: engine.DriverOf(memory.New().Store), snapshot: 1, entries: map[*driver.Table][]indexEntry{}}
	request.Relay = "r"
	request.Owners = 5
	request.Wait = time.Minute
	return &backedUpOutbox{T: t, db: engine.New(d, engine.Options{BusyTimeout: time.Minute}), driver: d, request: request}
}

func (o *backedUpOutbox) send(count int, m relay.Message) {
	m.Kind = cmp.Or(m.Kind, "mail")
	require.NoError(o, relay.Send(o.Context(), o.db, slices.Repeat([]relay.Message{m}, count)...))
}

// publish claims once, and returns the payloads that it has published. The first attempt of the payload "flaky" fails.
func (o *backedUpOutbox) publish() (payloads []string) {
	claimed, err := o.db.ClaimEffects(o.Context(), o.request)
	require.NoError(o, err)
	require.NotEmpty(o, claimed)
	for _, c := range claimed {
		p := c.Publications[0]
		settle := relay.SettleEffects{Lease: c.Lease, Failed: p.Effect.ID, Error: "down"}
		if payload := string(p.Effect.Payload.Bytes); payload != "flaky" || p.Attempt > 1 {
			settle = relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: p.Effect.ID, Outcome: durable.Applied}}}
			payloads = append(payloads, payload)
		}
		_, err := o.db.SettleEffects(o.Context(), settle)
		require.NoError(o, err)
	}
	time.Sleep(20 * time.Millisecond)
	return payloads
}

// keepUp sends and publishes for some rounds, and returns the entries that were read.
func (o *backedUpOutbox) keepUp(rounds int, payload string) int {
	before := o.driver.read
	for range rounds {
		o.send(1, relay.Message{Payload: []byte(payload)})
		o.publish()
	}
	return o.driver.read - before
}

func TestMessagesBesideAnOldSnapshotCostTheSame(t *testing.T) {
	tier.Slow(t)
	for name, c := range map[string]struct {
		request relay.ClaimEffects
		payload string
		hanging int
	}{
		"all kinds":        {},
		"some kinds":       {request: relay.ClaimEffects{Kinds: []string{"mail", "hook"}}},
		"retries":          {payload: "flaky"},
		"behind a backlog": {request: relay.ClaimEffects{KindLimits: map[string]int{"hook": 0}}, hanging: 40},
	} {
		synctest.Test(t, func(t *testing.T) {
			o := newBackedUpOutbox(t, c.request)
			o.send(c.hanging, relay.Message{Kind: "hook"})
			o.keepUp(60, c.payload)
			small := o.keepUp(20, c.payload)
			o.keepUp(700, c.payload)
			large := o.keepUp(20, c.payload)
			assert.Less(t, large, 2*small, name)
		})
	}
}

func TestLateCommitBesideAnOldSnapshotWaitsAtMostAsLongAgain(t *testing.T) {
	for lateness, within := range map[time.Duration]time.Duration{0: 0, 300 * time.Millisecond: 320 * time.Millisecond, time.Hour: 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			o := newBackedUpOutbox(t, relay.ClaimEffects{})
			o.keepUp(80, "")
			o.driver.lateness = lateness
			o.send(1, relay.Message{Payload: []byte("late")})
			o.driver.lateness = 0
			for sent := time.Now(); !slices.Contains(o.publishAmongOthers(), "late"); {
				require.LessOrEqual(t, time.Since(sent), within)
			}
		})
	}
}

func (o *backedUpOutbox) publishAmongOthers() []string {
	o.send(1, relay.Message{})
	return o.publish()
}

func TestNothingElseWaitsBesideAnOldSnapshot(t *testing.T) {
	sendLate := func(o *backedUpOutbox) {
		o.driver.lateness = time.Hour
		o.send(1, relay.Message{Payload: []byte("it")})
		o.driver.lateness = 0
	}
	for name, prepare := range map[string]func(o *backedUpOutbox) (dueIn time.Duration){
		"a claim that does not wait": func(o *backedUpOutbox) time.Duration {
			sendLate(o)
			o.request.Wait = 0
			return 0
		},
		"a late commit after the backup": func(o *backedUpOutbox) time.Duration {
			o.driver.snapshot = 0
			time.Sleep(time.Second)
			sendLate(o)
			return 0
		},
		"a new kind": func(o *backedUpOutbox) time.Duration {
			o.send(1, relay.Message{Kind: "payout", Payload: []byte("it")})
			return 0
		},
		"a key that was busy": func(o *backedUpOutbox) time.Duration {
			o.send(20, relay.Message{Key: "busy"})
			for range 20 {
				o.publish()
			}
			for time.Now().Nanosecond() < 900e6 {
				o.keepUp(1, "")
			}
			o.send(1, relay.Message{Key: "busy", Payload: []byte("it")})
			return 0
		},
		"a timer": func(o *backedUpOutbox) time.Duration {
			payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("it")}
			_, err := o.db.CommitOwner(o.Context(), durable.Commit{
				Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
				Effects: []durable.Intent{{ID: "e", Payload: payload, NotBefore: time.Now().Add(7 * time.Second)}},
			})
			require.NoError(o, err)
			return 7 * time.Second
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			o := newBackedUpOutbox(t, relay.ClaimEffects{})
			o.keepUp(80, "")
			dueIn := prepare(o)
			due := time.Now().Add(dueIn)
			assert.Equal(t, []string{"it"}, o.publish(), name)
			assert.Equal(t, 20*time.Millisecond, time.Since(due), name)
		})
	}
}

func TestBacklogsBesideAnOldSnapshotHideNoNewKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newBackedUpOutbox(t, relay.ClaimEffects{KindLimits: map[string]int{"alert": 0, "hook": 0}})
		o.keepUp(80, "")
		o.send(40, relay.Message{Kind: "alert"})
		o.send(40, relay.Message{Kind: "hook"})
		o.send(1, relay.Message{Kind: "invoice", Payload: []byte("it")})
		sent := time.Now()
		assert.Equal(t, []string{"it"}, o.publish())
		assert.Less(t, time.Since(sent), 200*time.Millisecond)
	})
}

func TestClaimReadsNoMoreWithTenTimesTheKinds(t *testing.T) {
	cost := func(kinds int, request relay.ClaimEffects, isListed bool) int {
		c := &pollCounter{Driver: engine.DriverOf(usedStore(t).Store)}
		db := engine.New(c, engine.Options{BusyTimeout: time.Minute})
		for n := range kinds {
			kind := fmt.Sprint("kind", n)
			require.NoError(t, relay.Send(t.Context(), db, slices.Repeat([]relay.Message{{Kind: kind}}, 25)...))
			if isListed {
				request.Kinds = append(request.Kinds, kind)
			}
		}
		c.rows = 0
		for range 20 {
			claimed, err := db.ClaimEffects(t.Context(), request)
			require.NoError(t, err)
			require.Len(t, claimed, request.Owners)
		}
		return c.rows
	}
	request := relay.ClaimEffects{Relay: "r", Owners: 4, KindLimits: map[string]int{}, Lease: relay.MaxLease}
	assert.Less(t, cost(200, request, false), 2*cost(20, request, false), "a relay for all kinds")
	assert.Less(t, cost(100, request, true), 2*cost(10, request, true), "a relay that lists its kinds")
}
