package durable_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// recorder returns a machine whose commands are its events, and whose state is all of them.
func recorder[E any](codecs ...durable.Codec) durable.Machine[[]E, E, E] {
	return durable.Machine[[]E, E, E]{
		Version: 1, Codecs: codecs,
		Apply:  func(all []E, e E) []E { return append(all, e) },
		Decide: func(_ []E, e E) (durable.Decision[E], error) { return durable.Decision[E]{Events: []E{e}}, nil },
	}
}

type voided struct{}

func TestTypesGivesBackEachTypeAsItWasRegistered(t *testing.T) {
	type note string
	codec := durable.Types(2, map[string]Event{"issued": Issued{}, "paid": (*Paid)(nil), "voided": voided{}, "note": note("")})
	host := durable.NewHost(memory.New(), recorder[Event](codec), creating)
	events := []Event{Issued{5}, &Paid{5}, voided{}, note("late")}
	for i, e := range events {
		require.NoError(t, tell(t, host, fmt.Sprint(i), e))
	}
	for _, unnamed := range []Event{Paid{5}, &Issued{5}, nil} {
		mustBe[*countersign.MalformedError](t, tell(t, host, "other", unnamed), countersign.ErrMalformed)
	}
	state, _, err := host.State(t.Context(), "o")
	require.NoError(t, err)
	assert.Equal(t, events, state)
}

func TestTypesLeavesEffectsAndCheckpointsPlain(t *testing.T) {
	db := memory.New()
	machine := invoiceMachine
	machine.IDPrefix = ""
	machine.Decide = func(_ int, e Event) (durable.Decision[Event], error) {
		return durable.Decision[Event]{Events: []Event{e}, Effects: []durable.EffectRequest{{Payload: e}}}, nil
	}
	host := durable.NewHost(db, machine, &durable.HostOptions{Create: true, Checkpoints: &durable.CheckpointOptions{Every: 1}})
	require.NoError(t, tell(t, host, "1", Event(Issued{5})))
	require.NoError(t, tell(t, host, "2", Event(Issued{6})))
	pending, err := db.ReadPending(t.Context(), durable.ReadPending{Owner: "o"})
	require.NoError(t, err)
	assert.JSONEq(t, `{"Cents":5}`, string(pending[0].Payload.Bytes))
	saved, err := db.ReadStateCheckpoint(t.Context(), "o")
	require.NoError(t, err)
	assert.EqualValues(t, 1, saved.Position)
}

func TestTypesRefusesWhatItCannotRead(t *testing.T) {
	decode := func(m durable.Machine[int, Event, Event], text string) (Event, error) {
		return m.Decode("invoice-1", durable.Record{Position: 1, Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 2, Bytes: []byte(text)}})
	}
	for text, want := range map[string]string{
		`{"type":"refunded","data":{}}`:        `"refunded" is not in the map`,
		`{"Type":"paid","Cents":5}`:            "not in the format",
		`{"type":"paid","data":{"Cents":"5"}}`: "Cents",
		`5`:                                    "not in the format",
	} {
		_, err := decode(invoiceMachine, text)
		assert.ErrorContains(t, mustBe[*durable.DecodeError](t, err, countersign.ErrRefused), want)
	}

	const paid = `{"type":"paid","data":{"Cents":5}}`
	next := invoiceMachine
	next.Version = 2
	next.Upcast = durable.Upcast[Event]{1: durable.From(func(old Paid) Event { return old })}
	_, err := decode(next, paid)
	assert.ErrorContains(t, err, "let the function of From take", "all fields would be zero")

	type stored struct {
		Type string
		Data json.RawMessage
	}
	next.Upcast = durable.Upcast[Event]{1: durable.From(func(old stored) Event { return old.Type })}
	event, err := decode(next, paid)
	require.NoError(t, err)
	assert.Equal(t, "paid", event)
}

func TestMalformedTypesStoreNothing(t *testing.T) {
	for want, codec := range map[string]durable.Codec{
		"that of plain JSON": durable.Types(1, map[string]Event{"paid": Paid{}}),
		"no interface":       durable.Types(2, map[string]Paid{"paid": {}}),
		"is empty":           durable.Types(2, map[string]Event{"": Paid{}}),
		"has nil":            durable.Types(2, map[string]Event{"paid": Paid{}, "other": nil}),
		"under both":         durable.Types(2, map[string]Event{"paid": Paid{}, "settled": Paid{}}),
		"has no name":        durable.Types[Event](2, nil),
	} {
		err := tell(t, durable.NewHost(memory.New(), recorder[Event](codec), creating), "1", Event(Paid{5}))
		assert.ErrorContains(t, mustBe[*countersign.MalformedError](t, err, countersign.ErrMalformed), want)
	}
}

func TestMachineMovesFromPlainJSONToTypes(t *testing.T) {
	db := memory.New()
	require.NoError(t, tell(t, durable.NewHost(db, recorder[Issued](), creating), "1", Issued{5}))
	next := recorder[Event](invoiceMachine.Codecs[0], jsonCodec(1))
	next.Version = 2
	next.Upcast = durable.Upcast[Event]{1: durable.From(func(old Issued) Event { return old })}
	host := durable.NewHost(db, next, nil)
	require.NoError(t, tell(t, host, "2", Event(Paid{5})))
	state, _, err := host.State(t.Context(), "o")
	require.NoError(t, err)
	assert.Equal(t, []Event{Issued{5}, Paid{5}}, state)
}

func TestPlainEventWithoutAnUpcastIsNotPassedOver(t *testing.T) {
	db := memory.New()
	require.NoError(t, tell(t, durable.NewHost(db, recorder[Paid](), creating), "1", Paid{5}))
	err := tell(t, durable.NewHost(db, recorder[Event](invoiceMachine.Codecs[0], jsonCodec(1)), nil), "2", Event(Paid{5}))
	assert.ErrorContains(t, mustBe[*durable.DecodeError](t, err, countersign.ErrRefused), "Upcast")
}

func TestUpcastFromAStructOfARetiredNameFails(t *testing.T) {
	m := recorder[Event](durable.Types(2, map[string]Event{"issued": Issued{}}))
	m.Version = 2
	m.Upcast = durable.Upcast[Event]{1: durable.From(func(old Paid) Event { return Issued(old) })}
	_, err := m.Decode("o", durable.Record{Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 2, Bytes: []byte(`{"type":"paid","data":{"Cents":5}}`)}})
	mustBe[*durable.DecodeError](t, err, countersign.ErrRefused)
}

func checkRenameIsLogged[E any](t *testing.T, name string, m durable.Machine[[]E, E, E], codec uint32, format string) {
	t.Run(name, func(t *testing.T) {
		log := captureWarnings(t)
		decode := func(data string) {
			stored := durable.Payload{SchemaVersion: 1, CodecVersion: codec, Bytes: fmt.Appendf(nil, format, data)}
			_, err := m.Decode("o", durable.Record{Payload: stored})
			require.NoError(t, err)
		}
		decode(`{"Cents":5,"Removed":1}`)
		decode(`{}`)
		assert.Empty(t, log.String())
		decode(`{"Amount":5}`)
		assert.Contains(t, log.String(), "stored=Amount wanted=Cents")
	})
}

func TestRenamedFieldOfAStoredEventIsLogged(t *testing.T) {
	types := durable.Types(2, map[string]Event{"paid": Paid{}})
	checkRenameIsLogged(t, "named", recorder[Event](types), 2, `{"type":"paid","data":%s}`)
	checkRenameIsLogged(t, "struct", recorder[Paid](types), 2, "%s")
	checkRenameIsLogged(t, "default codec", recorder[Paid](), 1, "%s")
	moved := recorder[Event](types, durable.Codec{Version: 1, Encode: json.Marshal, Decode: json.Unmarshal})
	moved.Version = 2
	moved.Upcast = durable.Upcast[Event]{1: durable.From(func(old Paid) Event { return old })}
	checkRenameIsLogged(t, "default codec in a list", moved, 1, "%s")
}

func TestEventWithARespelledFieldIsRefused(t *testing.T) {
	type (
		line struct {
			UnitCents int `json:"unit-cents"`
		}
		tagged struct {
			Card        struct{ Number string }
			AmountCents int  `json:"amount_cents"`
			TipCents    *int `json:"tip_cents,omitempty"`
			Lines       map[string][]line
			DueDay      int
			Old         int `json:"TaxCents,omitzero"`
			New         int `json:"tax_cents,omitzero"`
		}
	)
	captureWarnings(t)
	named := recorder[any](durable.Types(2, map[string]any{"paid": tagged{}}))
	for data, wantField := range map[string]string{
		`{"AmountCents":5}`:                   "AmountCents",
		`{"due_day":5}`:                       "due_day",
		`{"TipCents":0}`:                      "TipCents",
		`{"Lines":{"a":[{"UnitCents":5}]}}`:   "Lines.*.UnitCents",
		`{"Card":{"No":"1"},"AmountCents":5}`: "AmountCents",
		`{"AmountCents":0,"TipCents":null}`:   "",
		`{"AmountCents":5,"amount_cents":5}`:  "",
		`{"AMOUNT_CENTS":5,"Fax":"1"}`:        "",
		`{"TaxCents":5,"Fax":"1"}`:            "",
		`{"tax_cents":5,"Fax":"1"}`:           "",
	} {
		record := func(codec uint32, format string) durable.Record {
			return durable.Record{Payload: durable.Payload{SchemaVersion: 1, CodecVersion: codec, Bytes: fmt.Appendf(nil, format, data)}}
		}
		_, plainErr := recorder[tagged]().Decode("o", record(1, "%s"))
		_, namedErr := named.Decode("o", record(2, `{"type":"paid","data":%s}`))
		for _, err := range []error{plainErr, namedErr} {
			if wantField == "" {
				assert.NoError(t, err, data)
				continue
			}
			assert.ErrorAs(t, err, new(*durable.DecodeError), data)
			assert.ErrorContains(t, err, fmt.Sprintf("the stored field %q", wantField))
		}
	}
}

func TestTypesReadsEverySpellingOfItsEnvelope(t *testing.T) {
	for _, text := range []string{
		`{"type":"paid","data": {"Cents":5} }`,
		`{"data":{"Cents":5},"type":"paid"}`,
		`{"type":"p\u0061id","data":{"Cents":5}}`,
		`{"type":"paid","by":"ann","data":{"Cents":5}}`,
		`{"type":"paid","data":{"Cents":1},"data":{"Cents":5}}`,
	} {
		var event Event
		require.NoError(t, invoiceMachine.Codecs[0].Decode([]byte(text), &event), text)
		assert.Equal(t, Paid{5}, event, text)
	}
}

func BenchmarkDecodeOfTypes(b *testing.B) {
	stored := durable.Payload{SchemaVersion: 1, CodecVersion: 2, Bytes: []byte(`{"type":"paid","data":{"Cents":1999}}`)}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := invoiceMachine.Decode("invoice-1", durable.Record{Payload: stored}); err != nil {
			b.Fatal(err)
		}
	}
}
