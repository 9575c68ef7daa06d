package engine_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/lengths"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Most lengths follow from the limits of requests, so they can change without a change in package schema.
func TestColumnsKeepTheirLengths(t *testing.T) {
	const file = "testdata/lengths.golden"
	var text strings.Builder
	for _, table := range engine.Tables() {
		for c, column := range table.Columns {
			if column.Type == driver.Integer {
				assert.Zero(t, column.MaxBytes, lengths.Name(table, c))
				continue
			}
			fmt.Fprintln(&text, lengths.Name(table, c), column.MaxBytes)
		}
	}
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(text.String()), 0o600))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, string(want), text.String(), "Never lower a length: values that long are stored, and must still be imported. "+
		"If you raise one, or make it 0, authors of backends must widen the column: say so in docs/run/upgrading.md. Then run this test with -update.")
}

func TestTablesAreAsTheDriverPromises(t *testing.T) {
	const name = `^[a-z_]{1,32}$`
	isTaken := map[string]bool{}
	take := func(tableOrIndex string) {
		assert.Regexp(t, name, tableOrIndex)
		assert.False(t, isTaken[tableOrIndex], tableOrIndex)
		isTaken[tableOrIndex] = true
	}
	for _, table := range engine.Tables() {
		for _, column := range table.Columns {
			assert.Regexp(t, name, column.Name)
		}
		for _, c := range lengths.Indexed(table) {
			assert.Positive(t, table.Columns[c].MaxBytes, lengths.Name(table, c))
		}
		for _, index := range append([]*driver.Index{{Name: table.Name, Columns: table.PrimaryKey()}}, table.Indexes...) {
			take(index.Name)
			size := 0
			for _, c := range index.Columns {
				size += table.Columns[c].MaxBytes
				if table.Columns[c].Type == driver.Integer {
					size += 8
				}
			}
			assert.LessOrEqual(t, size, 3072, index.Name)
			assert.LessOrEqual(t, len(index.Columns), 16, index.Name)
		}
	}
}

func TestImportRefusesAValueThatIsTooLong(t *testing.T) {
	exportWith := func(table *driver.Table, column, length int) []byte {
		row := map[string]any{}
		for c, described := range table.Columns {
			value := "x"
			if c == column {
				value = strings.Repeat("x", length)
			}
			row[described.Name] = map[driver.Type]any{driver.Integer: 1, driver.Text: value, driver.Bytes: []byte(value)}[described.Type]
		}
		line, err := json.Marshal(map[string]any{"table": table.Name, "row": row})
		require.NoError(t, err)
		return append(line, "\n{\"records\":1}\n"...)
	}
	for _, table := range engine.Tables() {
		for c, column := range table.Columns {
			if column.MaxBytes == 0 || column.MaxBytes > 8<<10 { // payloads take the same path, and much longer
				continue
			}
			db := memory.New().Store
			err := storeadmin.Import(t.Context(), db, bytes.NewReader(exportWith(table, c, column.MaxBytes+1)))
			field := fmt.Sprintf("column %s of table %s in line 1", column.Name, table.Name)
			assert.Equal(t, &countersign.LimitError{Field: field, Unit: "bytes", Limit: int64(column.MaxBytes), Actual: int64(column.MaxBytes + 1)}, err)
			assert.NoError(t, storeadmin.Import(t.Context(), db, bytes.NewReader(exportWith(table, c, column.MaxBytes))), field)
		}
	}
}

// newMeteredStore returns a store that fails the test if it gives its driver a value that is too long.
func newMeteredStore(t *testing.T, o engine.Options) (engine.Store, *lengths.Meter) {
	t.Helper()
	m := new(lengths.Meter)
	t.Cleanup(func() { assert.NoError(t, m.Err()) })
	o.BusyTimeout = time.Minute
	return engine.New(m.Wrap(engine.DriverOf(memory.New().Store)), o), m
}

// escaped returns a name whose every byte needs the longest escape in JSON, in a URL and in a quoted string.
func escaped(n int) string { return strings.Repeat("\x01", n) }

var (
	longestID        = escaped(countersign.MaxIdentityBytes)
	longestNamespace = countersign.Namespace{EventStore: longestID, Name: longestID}
)

func requireFilled(t *testing.T, m *lengths.Meter, names ...string) {
	t.Helper()
	limits := map[string]int{}
	for _, table := range engine.Tables() {
		for c, column := range table.Columns {
			limits[lengths.Name(table, c)] = column.MaxBytes
		}
	}
	for _, name := range names {
		require.Positive(t, limits[name], name)
		require.Equal(t, limits[name], m.Longest(name), name)
	}
}

func TestComposedValuesOfEventsFit(t *testing.T) {
	for name, partition := range map[string]func(...string) uint16{"plain": nil, "partitioned": func(...string) uint16 { return 1 }} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			db, m := newMeteredStore(t, engine.Options{Keys: memory.New(), MaxDeletes: 1, Partition: partition})
			sequence := eventlog.Sequence{Namespace: longestNamespace, Name: longestID}
			_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: longestID, Types: []eventlog.EventType{{ID: "t", Schema: []byte("true")}}})
			require.NoError(t, err)
			tagged := eventlog.Event{Type: "t", Source: longestID, Content: []byte("1")}
			for i := range eventlog.MaxTags {
				tagged.Tags = append(tagged.Tags, eventlog.Tag{Name: longestID, Value: fmt.Sprintf("%0*d", len(longestID), i)})
			}
			sealed := eventlog.Event{Type: "t", Source: "s", Subject: longestID}
			sealed.Content = []byte("1" + strings.Repeat(" ", eventlog.MaxEventBytes-sealed.Size()-1))
			_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: sequence, Events: []eventlog.Event{tagged, sealed}})
			require.NoError(t, err)
			assert.Greater(t, m.Longest("events.content"), eventlog.MaxEventBytes)

			refusal := receipt.RecordEffect{Effect: receipt.Effect{Key: receipt.Key{Namespace: longestNamespace, Occurrence: longestID, Effect: longestID}}}
			for range receipt.MaxReasons - 1 {
				refusal.Reasons = append(refusal.Reasons, escaped(1))
			}
			refusal.Reasons = append(refusal.Reasons, escaped(receipt.MaxReasonsBytes-len(refusal.Reasons)))
			_, err = db.RecordEffect(ctx, refusal)
			require.NoError(t, err)

			key := eventlog.ObserverKey{Sequence: sequence, Name: longestID}
			state, err := db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: key, Holder: longestID})
			require.NoError(t, err)
			failed := eventlog.PartitionProgress{Source: longestID, Failed: true, Error: escaped(2 * eventlog.MaxErrorBytes)}
			_, err = db.SaveObserver(ctx, eventlog.SaveObserver{Key: key, Fence: state.Fence, Next: 1, Partitions: []eventlog.PartitionProgress{failed}})
			require.NoError(t, err)
			_, err = db.RetryPartition(ctx, eventlog.RetryPartition{Key: key, Source: longestID, Operator: longestID, Reason: escaped(eventlog.MaxErrorBytes), Skip: true})
			require.NoError(t, err)

			_, err = db.DropNamespace(ctx, longestNamespace)
			require.NoError(t, err)
			requireFilled(t, m, "events.tags", "event_tags.tag", "effect_receipts.reasons", "observer_skips.last_error", "acts.subject", "acts.reason", "store.name")
			assert.Greater(t, m.Longest(lengths.Reserved), 3*len(longestID))
			assert.Greater(t, m.Longest(lengths.Notified), 3*len(longestID))
		})
	}
}

func TestComposedValuesOfFlowsFit(t *testing.T) {
	ctx := t.Context()
	db, m := newMeteredStore(t, engine.Options{})
	name := func(last string) string { return escaped(jobstep.MaxNameBytes-len(last)) + last }
	worker := occurrence.NewWorker(db, longestNamespace.Scope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	parent := flow.Define[int, int](name("parent"), flow.Options{})
	child := flow.Define[int, int](name("child"), flow.Options{})
	signal := flow.NewSignal[int](name("signal"))
	declined := flow.NewError("declined")
	undone := 0
	child.Handle(worker, func(*flow.Run, int) (int, error) { return 1, nil })
	parent.Handle(worker, func(f *flow.Run, _ int) (int, error) {
		do := func(context.Context, string) (int, error) { return 1, nil }
		find := func(context.Context, string) (int, bool, error) { return 0, false, nil }
		undo := func(context.Context, string, int) error {
			undone++
			return nil
		}
		findUndo := func(context.Context, string) (bool, error) { return false, nil }
		if _, err := flow.Call(f, name("call"), do, find, flow.Undo(undo, findUndo)); err != nil {
			return 0, err
		}
		if _, err := child.StartChild(f, name("start"), 1, flow.OrderKey(longestID)); err != nil {
			return 0, err
		}
		if _, err := signal.Await(f, name("await"), time.Hour); err != nil {
			return 0, err
		}
		return 0, fmt.Errorf("%s: %w", escaped(2*occurrence.MaxErrorBytes), declined)
	})
	ref, err := parent.Start(ctx, db, 1, &occurrence.RecordOptions{ID: longestID, Scope: longestNamespace.Scope()})
	require.NoError(t, err)
	_, err = signal.SendOnce(ctx, db, ref, longestID, 1)
	require.NoError(t, err)
	_, err = worker.RunDue(ctx)
	require.NoError(t, err)
	require.Equal(t, 1, undone)
	requireFilled(t, m, "occurrences.last_error", "occurrences.order_key")
}

func TestComposedValuesOfJobsFit(t *testing.T) {
	ctx := t.Context()
	db, m := newMeteredStore(t, engine.Options{})
	scope := longestNamespace.Scope()
	claim := func(trigger string) ([]occurrence.Claimed, error) {
		return db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: longestID, Definitions: map[string]occurrence.Definition{trigger: {GivesUp: true}}})
	}
	name := escaped(len(longestID) - len(occurrence.GiveUpTrigger("")))
	_, err := claim(name + "x")
	require.ErrorAs(t, err, new(*countersign.LimitError))

	_, err = occurrence.Define[int](name, occurrence.JobOptions{}).Record(ctx, db, 1, &occurrence.RecordOptions{ID: longestID, Scope: scope})
	require.NoError(t, err)
	claimed, err := claim(name)
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	_, err = db.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: scope, Lease: claimed[0].Lease, Error: strings.Repeat("\xff\x00", occurrence.MaxErrorBytes), Never: true})
	require.NoError(t, err)
	requireFilled(t, m, "triggers.trigger_id", "queue_triggers.trigger_id", "occurrences.trigger_id")
}

func TestComposedValuesOfTheOutboxFit(t *testing.T) {
	ctx := t.Context()
	db, m := newMeteredStore(t, engine.Options{MaxDeletes: 1})
	name := escaped(relay.MaxKeyBytes)
	require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "message", Key: name, ID: name}, relay.Message{Kind: "message", ID: name}))
	assert.Greater(t, m.Longest("owners.owner_id"), relay.MaxKeyBytes)

	// The relay's receipt gets the id of its effect. That is taken, so the effect is parked with an error that quotes both names.
	owner := escaped(durable.MaxOwnerBytes)
	p := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err := db.CommitOwner(ctx, durable.Commit{
		Owner: owner, Create: true, Inbox: durable.Inbox{ID: longestID}, State: durable.Append(p),
		Effects:  []durable.Intent{{ID: "other", Payload: p}, {ID: longestID, Kind: longestID, Payload: p}},
		Receipts: []durable.TerminalReceipt{{ID: longestID, EffectID: "other", Outcome: durable.Applied, Payload: p}},
	})
	require.NoError(t, err)
	claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: longestID, Kinds: []string{longestID}})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Results: []relay.Result{{EffectID: longestID, Outcome: durable.Applied}}})
	require.NoError(t, err)
	assert.Greater(t, m.Longest("parked_effects.last_error"), 4*(len(owner)+len(longestID)))
}

// A user's answer can look like the link from a renamed route, which names the handler whose answer is erased with it.
func TestErasureReservesNoNameOfAnAnswer(t *testing.T) {
	ctx := t.Context()
	db, m := newMeteredStore(t, engine.Options{})
	answer, err := json.Marshal(handlertx.Link{AnsweredBy: strings.Repeat("x", driver.MaxNameBytes)})
	require.NoError(t, err)
	_, _, isLink := handlertx.Follow("id", answer)
	require.True(t, isLink)
	require.NoError(t, engine.InTx(ctx, db, func(ctx context.Context, tx engine.Tx) error {
		return tx.RecordAnswer(ctx, once.Record{Key: once.Key{Handler: longestID, ID: longestID}, Answer: answer})
	}))
	_, err = db.EraseAnswer(ctx, once.EraseAnswer{Handler: longestID, ID: longestID, Operator: "ann"})
	require.NoError(t, err)
	assert.Greater(t, m.Longest(lengths.Reserved), 2*len(longestID))
}
