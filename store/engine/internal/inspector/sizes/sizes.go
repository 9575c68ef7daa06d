package sizes

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A catalogue lags behind, and a sample misses small tables. So the rows of a table that seems small are counted.
const (
	mostCountedRows  = 1000
	mostCountedBytes = 16 << 20 // a larger table with few rows is bloated, and a count would step over all its dead rows
)

// A recordTables says which tables hold a kind of records.
type recordTables struct {
	counted []*driver.Table // each of their rows is a record
	parts   []*driver.Table // they only add bytes
}

// tablesByKind leaves out [inspect.OtherRecords], which has all other tables.
var tablesByKind = map[inspect.RecordKind]recordTables{
	inspect.AnswerRecords: {counted: tables(&schema.AnswerTable.Table), parts: tables(&schema.MessageIDTable.Table)},
	inspect.JobRecords: {
		counted: tables(&schema.OccurrenceTable.Table, &schema.NewJobTable.Table),
		parts:   tables(&schema.UniqueKeyTable.Table, &schema.LimitTable.Table, &schema.LimitedTriggerTable.Table, &schema.LimitKeyTable.Table),
	},
	inspect.JobIDRecords: {counted: tables(&schema.IDTable.Table)},
	inspect.StepRecords:  {counted: tables(&schema.EffectReceiptTable.Table)},
	inspect.OutboxRecords: {
		counted: tables(&schema.OutboxTable.Table),
		parts:   tables(&schema.ReceiptTable.Table, &schema.TimerTable.Table, &schema.ParkedTable.Table),
	},
	inspect.EvidenceRecords: {counted: tables(&schema.EvidenceTable.Table)},
	inspect.DeadLetterRecords: {
		counted: tables(&schema.LetterTable.Table),
		parts:   tables(&schema.LetterPartTable.Table, &schema.RefusedTable.Table, &schema.FailureTable.Table),
	},
	inspect.InboxRecords: {counted: tables(&schema.InboxTable.Table)},
	inspect.OwnerRecords: {
		counted: tables(&schema.OwnerTable.Table, &schema.HistoryTable.Table),
		parts:   tables(&schema.SnapshotTable.Table, &schema.LatestTable.Table, &schema.ClosingTable.Table),
	},
	inspect.EventRecords: {counted: tables(&schema.EventTable.Table), parts: tables(&schema.TagTable.Table, &schema.ClaimTable.Table)},
	inspect.AuditRecords: {counted: tables(&schema.ActTable.Table)},
}

func tables(all ...*driver.Table) []*driver.Table { return all }

// kindOf returns the kind of a table's records, and whether its rows count as records.
func kindOf(t *driver.Table) (_ inspect.RecordKind, isCounted bool) {
	for kind, of := range tablesByKind {
		if slices.Contains(of.counted, t) || slices.Contains(of.parts, t) {
			return kind, slices.Contains(of.counted, t)
		}
	}
	return inspect.OtherRecords, true
}

// firstKeys has a query for each table that returns the first column of its rows.
var firstKeys = func() map[*driver.Table]*driver.Query {
	queries := map[*driver.Table]*driver.Query{}
	for _, t := range schema.Tables() {
		queries[t] = &driver.Query{Table: t, After: 1, Columns: []int{0}}
	}
	return queries
}()

// lowestKeys are less than every key of their type.
var lowestKeys = map[driver.Type]any{driver.Integer: int64(math.MinInt64), driver.Text: "", driver.Bytes: []byte{}}

// Read implements [inspect.StorageReader]. sizer can be nil.
func Read(ctx context.Context, db driver.Reader, sizer driver.Sizer) ([]inspect.Size, error) {
	all := schema.Tables()
	sizes, err := askSizer(ctx, sizer, all)
	if err != nil {
		return nil, err
	}
	if err := countSmallTables(ctx, db, all, sizes); err != nil {
		return nil, err
	}
	kinds := inspect.RecordKinds()
	sums := make([]inspect.Size, len(kinds))
	for i, t := range all {
		size := inspect.Size(sizes[i])
		kind, isCounted := kindOf(t)
		if !isCounted {
			size.Rows = 0
			size.RowsEstimated = false
		}
		at := slices.Index(kinds, kind)
		sums[at] = sums[at].Plus(size)
	}
	return sums, nil
}

func askSizer(ctx context.Context, sizer driver.Sizer, all []*driver.Table) ([]driver.Size, error) {
	if sizer == nil {
		return slices.Repeat([]driver.Size{{Rows: inspect.Unknown, Bytes: inspect.Unknown}}, len(all)), nil
	}
	sizes, err := sizer.Sizes(ctx, slices.Clone(all))
	if err != nil {
		return nil, err
	}
	if len(sizes) != len(all) {
		return nil, &store.UnusableError{Reason: fmt.Sprintf("the driver's Sizes has returned %d sizes for %d tables", len(sizes), len(all))}
	}
	return slices.Clone(sizes), nil
}

// countSmallTables replaces small estimates and unknown numbers of rows by counts, where those stay within the limit.
func countSmallTables(ctx context.Context, db driver.Reader, all []*driver.Table, sizes []driver.Size) error {
	var reads []*driver.Read
	for i, t := range all {
		size := sizes[i]
		_, isCounted := kindOf(t)
		isExact := size.Rows >= 0 && !size.RowsEstimated
		if isCounted && !isExact && size.Rows <= mostCountedRows && size.Bytes <= mostCountedBytes {
			lowest := driver.Rows{Width: 1, Values: []any{lowestKeys[t.Columns[0].Type]}}
			reads = append(reads, &driver.Read{Query: firstKeys[t], LookUps: lowest, Limit: mostCountedRows + 1})
		}
	}
	if err := db.Read(ctx, reads...); err != nil {
		return err
	}
	for _, read := range reads {
		size := &sizes[slices.Index(all, read.Table)]
		count := int64(read.Found.Len())
		switch {
		case count <= mostCountedRows:
			size.Rows = count
			size.RowsEstimated = false
		case size.Rows < mostCountedRows/2: // the estimate is useless, as when a crash has reset the statistics
			size.Rows = inspect.Unknown
			size.RowsEstimated = false
		default:
			size.Rows = count
		}
	}
	return nil
}
