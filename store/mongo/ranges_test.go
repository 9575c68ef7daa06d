package mongo_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/countersign/countersign/countersigntest/mongotest"
	rowdriver "github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

// Ranges that share queries find the same rows as in the memory store, whether they are empty, short or longer than their limit.
func TestManyRangesFindTheRowsOfEach(t *testing.T) {
	const seed, keys = 1, 150
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	tables := engine.Tables()
	table := tables[slices.IndexFunc(tables, func(t *rowdriver.Table) bool { return t.Name == "history" })] // its key is two integers
	insert := rowdriver.Write{Change: &rowdriver.Change{Kind: rowdriver.Insert, Table: table}, Rows: rowdriver.Rows{Width: len(table.Columns)}}
	zeros := map[rowdriver.Type]any{rowdriver.Integer: int64(0), rowdriver.Text: "", rowdriver.Bytes: []byte{}}
	for key := range int64(keys) {
		for position := range []int64{0, 0, 0, 1, 2, 3, 40}[random.IntN(7)] {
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
		query := &rowdriver.Query{Table: table, Equal: 1, After: round % 2, Columns: table.PrimaryKey()}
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
		}
		require.NotZero(t, found[0].Len())
		require.Equal(t, found[0], found[1], "round %d", round)
	}
}

// The server limits the stages of a pipeline, and each range of a united read takes one.
func TestReadsAroundTheLimitOfOneCommand(t *testing.T) {
	t.Parallel()
	tables := engine.Tables()
	table := tables[slices.IndexFunc(tables, func(t *rowdriver.Table) bool { return t.Name == "history" })]
	db := engine.DriverOf(mongotest.New(t, "").Open().Store)
	for _, ranges := range []int64{189, 190, 191, 197, 200, 201} {
		read := rowdriver.Read{Query: &rowdriver.Query{Table: table, Equal: 1, Columns: table.PrimaryKey()}, LookUps: rowdriver.Rows{Width: 1}, Limit: 1}
		for key := range ranges {
			read.LookUps.Add()[0] = key
		}
		require.NoError(t, db.Read(t.Context(), &read), ranges)
		require.NoError(t, db.Transact(t.Context(), func(ctx context.Context, tx rowdriver.Tx) error { return tx.Read(ctx, &read) }), ranges)
	}
}
