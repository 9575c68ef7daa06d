package mongo_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	rowdriver "github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
)

// historyTable has a key of two integers, and a column of bytes.
func historyTable() *rowdriver.Table {
	tables := engine.Tables()
	return tables[slices.IndexFunc(tables, func(t *rowdriver.Table) bool { return t.Name == "history" })]
}

// insertRanges inserts a range for each length, under the keys from 0 on. size returns the bytes of a row.
func insertRanges(t *testing.T, lengths []int, size func() int, dbs ...rowdriver.Driver) {
	t.Helper()
	table := historyTable()
	insert := rowdriver.Write{Change: &rowdriver.Change{Kind: rowdriver.Insert, Table: table}, Rows: rowdriver.Rows{Width: len(table.Columns)}}
	for key, length := range lengths {
		for position := range length {
			values := map[rowdriver.Type]any{rowdriver.Integer: int64(0), rowdriver.Text: "", rowdriver.Bytes: make([]byte, size())}
			row := insert.Add()
			for i, c := range table.Columns {
				row[i] = values[c.Type]
			}
			row[0] = int64(key)
			row[1] = int64(position)
		}
	}
	for _, db := range dbs {
		require.NoError(t, db.Transact(t.Context(), func(ctx context.Context, tx rowdriver.Tx) error { return tx.Write(ctx, insert) }))
	}
}

func readInTransaction(t *testing.T, db rowdriver.Driver, query rowdriver.Query, keys []int, limit int) rowdriver.Rows {
	t.Helper()
	read := rowdriver.Read{Query: &query, LookUps: rowdriver.Rows{Width: 1}, Limit: limit}
	for _, key := range keys {
		read.LookUps.Add()[0] = int64(key)
	}
	require.NoError(t, db.Transact(t.Context(), func(ctx context.Context, tx rowdriver.Tx) error { return tx.Read(ctx, &read) }))
	return read.Found
}

// MaxBytes cuts a read in the order of its look-ups, which is not that of the shared queries.
func TestManyPagesEndWhereSinglePagesDo(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const seed, keys = 1, 120
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	lengths := make([]int, keys)
	for key := range lengths {
		lengths[key] = []int{0, 1, 1, 1, 1, 2, 3, 30}[random.IntN(8)]
	}
	want, got := engine.DriverOf(memory.New().Store), engine.DriverOf(made(t, withoutNotices, nil).Store)
	insertRanges(t, lengths, func() int { return []int{1, 10, 10, 10, 300}[random.IntN(5)] }, want, got)
	for round := range 80 {
		maxBytes := []int{1, 250, 2_000, 10_000, 1 << 20}[round%5]
		limit := []int{0, 1, 3, 50}[round%4]
		query := rowdriver.Query{Table: historyTable(), Equal: 1, MaxBytes: maxBytes, Descending: random.IntN(3) == 0}
		some := random.Perm(keys)[:3+random.IntN(keys-3)]
		switch random.IntN(8) {
		case 0, 1:
			slices.Sort(some)
		case 2: // ranges that overlap
			some = append(some[:3], some[0])
		}
		require.Equal(t, readInTransaction(t, want, query, some, limit), readInTransaction(t, got, query, some, limit), "round %d", round)
	}
}

// A replyMeter counts the queries of a client, and the bytes of their replies.
type replyMeter struct{ queries, bytes atomic.Int64 }

func (m *replyMeter) attach(o *options.ClientOptions) {
	o.SetMonitor(&event.CommandMonitor{Succeeded: func(_ context.Context, e *event.CommandSucceededEvent) {
		if namespace, _ := e.Reply.Lookup("cursor", "ns").StringValueOK(); strings.HasSuffix(namespace, "_rows") || strings.HasSuffix(namespace, "_events") {
			m.queries.Add(1)
			m.bytes.Add(int64(len(e.Reply)))
		}
	}})
}

func TestManyPagesNeedFewQueriesAndReadLittleInVain(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const keys, limit, rowBytes = 60, 20, 4_000
	longAmongShort := slices.Repeat([]int{1}, keys)
	longAmongShort[keys/2] = 500
	for name, tt := range map[string]struct {
		lengths              []int
		maxRows              int // of MaxBytes
		maxQueries, maxWaste int // the latter in rows
	}{
		"short pages":         {slices.Repeat([]int{1}, keys), 1_000, 2, 0},
		"half-full pages":     {slices.Repeat([]int{limit / 2}, keys), 1_000, 4, limit},
		"one long range":      {longAmongShort, 1_000, 5, 2 * keys},
		"only long ranges":    {slices.Repeat([]int{2 * limit}, keys), 10_000, keys, 3 * keys},
		"pages beyond a size": {slices.Repeat([]int{1}, keys), 25, 3, 2},
	} {
		t.Run(name, func(t *testing.T) {
			var meter replyMeter
			db := engine.DriverOf(made(t, withoutNotices, meter.attach).Store)
			insertRanges(t, tt.lengths, func() int { return rowBytes }, db)
			meter.queries.Store(0)
			meter.bytes.Store(0)
			query := rowdriver.Query{Table: historyTable(), Equal: 1, MaxBytes: tt.maxRows * rowBytes}
			found := readInTransaction(t, db, query, rand.New(rand.NewPCG(1, 0)).Perm(keys), limit)
			assert.LessOrEqual(t, int(meter.queries.Load()), tt.maxQueries)
			assert.Greater(t, int(meter.bytes.Load()), found.Len()*rowBytes)
			const documentBytes = rowBytes * 11 / 10 // with the other fields
			assert.Less(t, int(meter.bytes.Load()), (found.Len()+tt.maxWaste)*documentBytes)
		})
	}
}

// The keys of one claim lie on both shards, and share queries all the same.
func TestClusterRelayClaimsManyKeysWithFewCommandsOnShards(t *testing.T) {
	tier.Thorough(t)
	d := databasesOn(t, clusters.StartSharded(t).URI())
	d.isSharded = true
	var finds atomic.Int64
	p := newPod(t, d.uri, mongo.Options{Database: d.take(t), BusyTimeout: patience})
	backendtest.MakeID(t, p.Store)
	const keys, messagesOfKey = relay.MaxOwners, 2
	for n := range messagesOfKey {
		messages := make([]relay.Message, keys)
		for i := range messages {
			messages[i] = relay.Message{Kind: "placed", Key: fmt.Sprint("order-", i), ID: fmt.Sprint(n)}
		}
		require.NoError(t, relay.Send(t.Context(), p.Store, messages...))
	}
	p.onCommand(func(e *event.CommandStartedEvent) {
		if e.CommandName == "find" {
			finds.Add(1)
		}
	})
	claimed, err := p.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "relay", Owners: keys})
	require.NoError(t, err)
	require.Len(t, claimed, keys)
	assert.Less(t, finds.Load(), int64(keys/4))
	for _, c := range claimed {
		require.Len(t, c.Publications, messagesOfKey)
		assert.Equal(t, "0", c.Publications[0].Effect.ID)
	}
}

// A claim ends with the message that exceeds a page, so the server need not send the messages of the keys behind it.
func TestClaimOfLargeMessagesReadsLittleInVain(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const keys, messageBytes = 20, 1 << 20
	var meter replyMeter
	db := made(t, withoutNotices, meter.attach)
	for i := range keys {
		message := relay.Message{Kind: "scanned", Key: fmt.Sprint("order-", i), Payload: make([]byte, messageBytes)}
		require.NoError(t, relay.Send(t.Context(), db, message))
	}
	meter.bytes.Store(0)
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "relay", Owners: relay.MaxOwners})
	require.NoError(t, err)
	require.NotEmpty(t, claimed)
	t.Logf("the server has sent %d bytes for %d messages", meter.bytes.Load(), len(claimed))
	assert.Less(t, int(meter.bytes.Load()), (len(claimed)+2)*messageBytes)
}

// Without tickets, they would all lock the same first keys, and the losers would search for the busy ones.
func TestRelaysTakeDifferentKeys(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const relays, keys = 4, 2_000
	var sent commands
	db := made(t, withoutNotices, sent.monitor)
	for range keys / 500 {
		require.NoError(t, relay.Send(t.Context(), db, slices.Repeat([]relay.Message{{Kind: "mail"}}, 500)...))
	}
	before := len(sent.names())
	var leased atomic.Int64
	var claims sync.WaitGroup
	for n := range relays {
		claims.Go(func() {
			for leased.Load() < keys && !t.Failed() {
				claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: fmt.Sprint(n), Owners: relay.MaxOwners, Lease: relay.MaxLease})
				assert.NoError(t, err)
				leased.Add(int64(len(claimed)))
			}
		})
	}
	claims.Wait()
	assert.EqualValues(t, keys, leased.Load())
	assert.Less(t, len(sent.names())-before, keys/2)
	t.Logf("%d commands for %d keys", len(sent.names())-before, keys)
}
