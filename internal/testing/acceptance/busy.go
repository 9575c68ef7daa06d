package acceptance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A HandlerTx is the transaction of a handler on any backend or integration.
type HandlerTx interface {
	store.Backend
	once.Tx
	Record(ctx context.Context, trigger, id string, payload any) error
}

// A Process is a store that was just opened, and so has cached nothing.
type Process[T HandlerTx] struct {
	Store store.Backend
	DB    once.Database[T]
	// OpenRows runs a query and leaves its rows open. It is nil unless the driver can send nothing beside open rows.
	OpenRows func(ctx context.Context, tx T) (closeRows func(), err error)
}

// A step is one call of a handler. It returns what the handler is told. Its id is the same for all steps of a comparison.
type step func(ctx context.Context, tx HandlerTx, id string) (told string, err error)

// A comparison is a handler that must run once, and be told the same, whatever its process has done before.
type comparison struct {
	name      string
	earlier   []step // are committed by another process
	isErased  bool   // then their job is erased
	undone    []step // are rolled back by the same process
	isBeside  bool   // the handler has open rows
	steps     []step
	want      string
	wantError string // is a part of the transaction's error; then nothing is stored
	hasJob    bool   // with the id, in the end
}

var shipment = occurrence.Define[int]("ship", occurrence.JobOptions{})

func tell(recorded occurrence.Recorded, err error) (string, error) {
	switch {
	case errors.As(err, new(*occurrence.IDConflictError)), errors.As(err, new(*durable.IdentityConflictError)):
		return "conflict", nil
	case recorded.AlreadyRecorded:
		return "old", err
	}
	return "ok", err
}

func typed(payload int) step {
	return func(ctx context.Context, tx HandlerTx, id string) (string, error) {
		return tell(shipment.Record(ctx, tx, payload, &occurrence.RecordOptions{ID: id}))
	}
}

func withoutID(ctx context.Context, tx HandlerTx, _ string) (string, error) {
	return tell(shipment.Record(ctx, tx, 1, nil))
}

func untyped(payload int) step {
	return func(ctx context.Context, tx HandlerTx, id string) (string, error) {
		return tell(occurrence.Recorded{}, tx.Record(ctx, "ship", id, payload))
	}
}

// ofNewKind records a job whose kind no other comparison has.
func ofNewKind(ctx context.Context, tx HandlerTx, id string) (string, error) {
	return tell(occurrence.Define[int](id, occurrence.JobOptions{}).Record(ctx, tx, 1, nil))
}

func registerKind(ctx context.Context, tx HandlerTx, id string) (string, error) {
	_, err := tx.RegisterTriggers(ctx, trigger.RegisterTriggers{Triggers: []trigger.Trigger{{ID: id, Schema: []byte("true")}}})
	return "ok", err
}

func send(messageID, payload string) step {
	return func(ctx context.Context, tx HandlerTx, id string) (string, error) {
		return tell(occurrence.Recorded{}, relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: id, ID: messageID, Payload: []byte(payload)}))
	}
}

func sendWithoutKey(ctx context.Context, tx HandlerTx, _ string) (string, error) {
	return "ok", relay.Send(ctx, tx, relay.Message{Kind: "placed"})
}

func read(ctx context.Context, tx occurrence.Queue, id string) (occurrence.Occurrence, error) {
	return occurrence.NewClient(tx, countersign.DefaultScope()).Read(ctx, "ship", id)
}

func readPayload(ctx context.Context, tx HandlerTx, id string) (string, error) {
	job, err := read(ctx, tx, id)
	return string(job.Payload), err
}

const openRows = "open rows"

var comparisons = []comparison{
	{name: "new", steps: []step{typed(1), withoutID, send("", "")}, want: "ok ok ok", hasJob: true},
	{name: "old typed job", earlier: []step{typed(1)}, steps: []step{typed(1), typed(2)}, want: "old conflict", hasJob: true},
	{name: "old job", earlier: []step{untyped(1)}, steps: []step{untyped(1)}, want: "ok", hasJob: true},
	{name: "erased job", earlier: []step{untyped(1)}, isErased: true, steps: []step{untyped(1), typed(2)}, want: "ok old"},
	{name: "job and its read", steps: []step{untyped(7), readPayload, typed(7)}, want: "ok 7 old", hasJob: true},
	{name: "one id twice", steps: []step{untyped(1), untyped(1), untyped(2)}, want: "ok ok conflict", hasJob: true},
	{name: "id of a typed job", steps: []step{typed(1), untyped(2)}, want: "ok conflict", hasJob: true},
	{name: "first jobs that were rolled back", earlier: []step{registerKind}, undone: []step{ofNewKind, ofNewKind}, steps: []step{ofNewKind, ofNewKind}, want: "ok ok"},
	{name: "old key", earlier: []step{send("1", "a")}, steps: []step{send("2", "a")}, want: "ok"},
	{name: "old message", earlier: []step{send("1", "a")}, steps: []step{send("1", "b"), send("1", "a")}, want: "conflict ok"},
	{name: "one key twice", steps: []step{send("", "a"), send("", "b")}, want: "ok ok"},
	{name: "key beside rows", isBeside: true, steps: []step{send("", "")}, wantError: openRows},
	{name: "job beside rows", isBeside: true, steps: []step{untyped(1)}, wantError: openRows},
	{name: "job without an id beside rows", isBeside: true, steps: []step{withoutID}, wantError: openRows},
	{name: "no key beside rows", isBeside: true, steps: []step{sendWithoutKey}, want: "ok"},
}

// busyMessages is how many messages make a process busy.
const busyMessages = 70

// CompareFreshAndBusy runs the same handlers in processes that have just started, and in one that has handled many messages. Each
// must run once, and get the same results. start opens a store, always on the same database.
func CompareFreshAndBusy[T HandlerTx](t *testing.T, start func(*testing.T) Process[T]) {
	t.Helper()
	other, busy := start(t), start(t)
	for n := range busyMessages {
		id := "warm " + strconv.Itoa(n)
		_, _, err := busy.handle(t.Context(), id, comparison{steps: []step{typed(1), withoutID, send("", "")}}, true)
		require.NoError(t, err)
	}
	for i, c := range comparisons {
		if c.isBeside && busy.OpenRows == nil {
			continue
		}
		for _, isMessage := range []bool{true, false} {
			id := fmt.Sprintf("%d-%t", i, isMessage)
			t.Run(fmt.Sprintf("%s, in once.Do: %t", c.name, isMessage), func(t *testing.T) {
				t.Run("fresh", func(t *testing.T) { start(t).check(t, other, "fresh-"+id, c, isMessage) })
				t.Run("busy", func(t *testing.T) { busy.check(t, other, "busy-"+id, c, isMessage) })
			})
		}
	}
}

func (p Process[T]) check(t *testing.T, other Process[T], id string, c comparison, isMessage bool) {
	ctx := t.Context()
	_, _, err := other.handle(ctx, id, comparison{steps: c.earlier}, false)
	require.NoError(t, err)
	if c.isErased {
		erasure := occurrence.EraseOccurrence{Scope: countersign.DefaultScope(), ID: occurrence.ID(countersign.DefaultScope(), "ship", id), Operator: "ann"}
		_, err := other.Store.(occurrence.Eraser).EraseOccurrence(ctx, erasure)
		require.NoError(t, err)
	}
	if c.undone != nil {
		fail := func(context.Context, HandlerTx, string) (string, error) { return "", assert.AnError }
		_, _, err := p.handle(ctx, id, comparison{steps: append(slices.Clone(c.undone), fail)}, false)
		require.ErrorIs(t, err, assert.AnError)
	}

	told, runs, err := p.handle(ctx, id, c, isMessage)
	assert.Equal(t, 1, runs, "runs")
	if c.wantError != "" {
		assert.ErrorContains(t, err, c.wantError)
	} else {
		require.NoError(t, err)
		assert.Equal(t, c.want, told)
	}
	if !c.isErased {
		_, err = read(ctx, other.Store, id)
		assert.Equal(t, c.hasJob, err == nil, "the job is stored: %v", err)
	}
}

// handle runs the steps of a comparison in once.Do or in InTx.
func (p Process[T]) handle(ctx context.Context, id string, c comparison, isMessage bool) (told string, runs int, err error) {
	body := func(ctx context.Context, tx T) error {
		runs++
		if c.isBeside {
			closeRows, err := p.OpenRows(ctx, tx)
			if err != nil {
				return err
			}
			defer closeRows()
		}
		var all []string
		for _, call := range c.steps {
			one, err := call(ctx, tx, id)
			if err != nil {
				return err
			}
			all = append(all, one)
		}
		told = strings.Join(all, " ")
		return nil
	}
	if !isMessage {
		err = p.DB.InTx(ctx, body)
		return told, runs, err
	}
	_, err = once.Do(ctx, p.DB, once.Message{Handler: "compare", ID: id}, func(ctx context.Context, tx T) (bool, error) {
		return true, body(ctx, tx)
	})
	return told, runs, err
}
