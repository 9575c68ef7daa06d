package mongo_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/countersign/countersign/countersigntest/mongotest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	rowdriver "github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
)

// Ranges that share queries find the same rows as in the memory store, whether they are empty, short or longer than their limit.
func TestManyRangesFindTheRowsOfEach(t *testing.T) {
	tier.Slow(t)
	const seed, keys = 1, 150
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	tables := engine.Tables()
	table := tables[slices.IndexFunc(tables, func(t *rowdriver.Table) bool { return t.Name == "history" })] // its key is two integers
	insert := rowdriver.Write{Change: &rowdriver.Change{Kind: rowdriver.Insert, Table: table}, Rows: rowdriver.Rows{Width: len(table.Columns)}}
	zeros := map[rowdriver.Type]any{rowdriver.Integer: int64(0), rowdriver.Text: "", rowdriver.Bytes: []byte{}}
	for key := range int64(keys) {
		for position := range []int64{0, 0, 0, 1, 2, 3, 40, 40}[random.IntN(8)] {
			row := insert.Add()
			for i, c := range table.Columns {
				row[i] = zeros[c.Type]
			}
			row[0] = key
			row[1] = position
		}
	}
	dbs := []rowdriver.Driver{engine.DriverOf(memory.New().Store), engine.DriverOf(mongotest.New(t, "").Open().Store)}
	for _, db := range dbs {
		require.NoError(t, db.Transact(t.Context(), func(ctx context.Context, tx rowdriver.Tx) error { return tx.Write(ctx, insert) }))
	}
	for round := range 24 {
		query := &rowdriver.Query{Table: table, Equal: 1, After: round % 2, Descending: round%4 > 1, Columns: table.PrimaryKey()}
		lookUps := rowdriver.Rows{Width: 1 + query.After}
		for _, key := range random.Perm(keys)[:40+random.IntN(100)] {
			copy(lookUps.Add(), []any{int64(key), random.Int64N(3) - 1})
		}
		if round >= 22 { // ranges that overlap
			copy(lookUps.Add(), lookUps.Row(0))
		}
		var found []rowdriver.Rows
		for _, db := range dbs {
			read := rowdriver.Read{Query: query, LookUps: lookUps, Limit: []int{1, 3, 50}[round%3]}
			require.NoError(t, db.Read(t.Context(), &read))
			found = append(found, read.Found)
			require.NoError(t, db.Transact(t.Context(), func(ctx context.Context, tx rowdriver.Tx) error { return tx.Read(ctx, &read) }))
			require.Equal(t, found[0], read.Found, "round %d, in a transaction", round)
		}
		require.NotZero(t, found[0].Len())
		require.Equal(t, found[0], found[1], "round %d", round)
	}
}

// The server limits the stages of a pipeline, and each range of a united read takes one.
func TestReadsAroundTheLimitOfOneCommand(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tables := engine.Tables()
	table := tables[slices.IndexFunc(tables, func(t *rowdriver.Table) bool { return t.Name == "history" })]
	db := engine.DriverOf(newPod(t, server(t), podOptions(t)).Store.Store)
	for _, ranges := range []int64{31, 32, 45, 46, 51, 91} {
		read := rowdriver.Read{Query: &rowdriver.Query{Table: table, Equal: 1, Columns: table.PrimaryKey()}, LookUps: rowdriver.Rows{Width: 1}, Limit: 1}
		for key := range ranges {
			read.LookUps.Add()[0] = key / 2 // ranges that overlap share no window
		}
		require.NoError(t, db.Read(t.Context(), &read), ranges)
		require.NoError(t, db.Transact(t.Context(), func(ctx context.Context, tx rowdriver.Tx) error { return tx.Read(ctx, &read) }), ranges)
	}
}

// The page exceeds its size, so the union ends early and the other range needs a second command.
func TestCommandsOfAReadShareOneSnapshot(t *testing.T) {
	t.Parallel()
	tables := engine.Tables()
	table := tables[slices.IndexFunc(tables, func(t *rowdriver.Table) bool { return t.Name == "history" })]
	o := podOptions(t)
	reader, writer := newPod(t, server(t), o), engine.DriverOf(newPod(t, server(t), o).Store.Store)
	insert := func(key, position int64) {
		write := rowdriver.Write{Change: &rowdriver.Change{Kind: rowdriver.Insert, Table: table}, Rows: rowdriver.Rows{Width: len(table.Columns)}}
		row := write.Add()
		for i, c := range table.Columns {
			row[i] = map[rowdriver.Type]any{rowdriver.Integer: int64(0), rowdriver.Text: "", rowdriver.Bytes: []byte("large")}[c.Type]
		}
		row[0], row[1] = key, position
		require.NoError(t, writer.Transact(t.Context(), func(ctx context.Context, tx rowdriver.Tx) error { return tx.Write(ctx, write) }))
	}
	insert(1, 1)
	insert(1, 2)
	insert(2, 1)
	var sent []string
	reader.onCommand(func(e *event.CommandStartedEvent) {
		if sent = append(sent, e.CommandName); e.CommandName == "find" {
			insert(2, 2)
		}
	})
	readOf := func(key int64, maxBytes int) *rowdriver.Read {
		query := &rowdriver.Query{Table: table, Equal: 1, MaxBytes: maxBytes}
		return &rowdriver.Read{Query: query, LookUps: rowdriver.Rows{Width: 1, Values: []any{key}}, Limit: 10}
	}
	page, other := readOf(1, 1), readOf(2, 0)
	require.NoError(t, engine.DriverOf(reader.Store.Store).Read(t.Context(), other, page))
	require.Equal(t, []string{"aggregate", "find"}, sent, "the page is read once")
	require.Equal(t, 1, page.Found.Len())
	require.Equal(t, 1, other.Found.Len())
}
