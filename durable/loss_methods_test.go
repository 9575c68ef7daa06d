package durable_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The decoders of these types have a slip.
type (
	starless  struct{ cents int }
	misspelt  struct{ town, postCode string }
	level     int
	firstOnly []int
	unscanned struct {
		cents    int
		currency string
	}
	dangling struct{ cents *int }
)

func (m starless) MarshalJSON() ([]byte, error)    { return json.Marshal(m.cents) }
func (m starless) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &m.cents) }
func (l level) MarshalText() ([]byte, error)       { return []byte([]string{"unknown", "gold"}[l]), nil }
func (*level) UnmarshalText([]byte) error          { return nil }
func (m dangling) MarshalJSON() ([]byte, error)    { return json.Marshal(*m.cents) }
func (*dangling) UnmarshalJSON([]byte) error       { return nil }

func (a misspelt) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]string{"town": a.town, "postCode": a.postCode})
}

func (a *misspelt) UnmarshalJSON(data []byte) error {
	var fields map[string]string
	err := json.Unmarshal(data, &fields)
	a.town, a.postCode = fields["town"], fields["postalCode"]
	return err
}

func (l *firstOnly) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*[]int)(l))
	*l = (*l)[:min(len(*l), 1)]
	return err
}

func (m unscanned) MarshalText() ([]byte, error) {
	return fmt.Appendf(nil, "%d %s", m.cents, m.currency), nil
}

func (m *unscanned) UnmarshalText(text []byte) error {
	_, m.currency, _ = strings.Cut(string(text), " ")
	return nil
}

// The decoders of these types normalise.
type (
	tags      []string
	numberSet map[int]bool
	headers   map[string]string
	payments  []Paid
)

func (l *tags) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal([]byte(strings.ReplaceAll(strings.ToLower(string(data)), " ", "-")), (*[]string)(l))
	slices.Sort(*l)
	*l = slices.Compact(*l)
	return err
}

func (s numberSet) MarshalJSON() ([]byte, error) { return json.Marshal(slices.Collect(maps.Keys(s))) }

func (s *numberSet) UnmarshalJSON(data []byte) error {
	var all []int
	err := json.Unmarshal(data, &all)
	*s = numberSet{}
	for _, n := range all {
		(*s)[n] = true
	}
	return err
}

func (h *headers) UnmarshalJSON(data []byte) error {
	return json.Unmarshal([]byte(strings.ReplaceAll(string(data), "_", "-")), (*map[string]string)(h))
}

func (l *payments) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*[]Paid)(l))
	slices.SortFunc(*l, func(a, b Paid) int { return a.Cents - b.Cents })
	return err
}

// unordered has another order in each encoding, as a set in a map can.
type unordered []string

func (l unordered) MarshalJSON() ([]byte, error) {
	slices.Reverse(l)
	return json.Marshal([]string(l))
}

// with is an event with one field.
type with[T any] struct{ Value T }

func having[T any](value T) with[T] { return with[T]{value} }

func TestTypesWithTheirOwnMethods(t *testing.T) {
	checkLoss(t, "value receiver", refused, "pointer receiver", having(starless{500}))
	checkLoss(t, "as the event", refused, "starless", starless{500})
	checkLoss(t, "one of two fields", refused, "misspelt", having(misspelt{"Bonn", "53111"}))
	checkLoss(t, "zero has a name", refused, "level", having([]level{1}))
	checkLoss(t, "key", refused, "key", having(map[level]int{1: 5}))
	checkLoss(t, "shorter list", tolerated, "firstOnly", having(firstOnly{1, 2}))
	checkLoss(t, "amount in a text", refused, "unscanned", having(unscanned{500, "EUR"}))
	checkLoss(t, "encoder panics afterwards", refused, "dangling", having(dangling{new(5)}))
	checkLoss(t, "metadata beside an embedded encoder", refused, "commonFields", struct {
		commonFields
		time.Time
	}{commonFields{"ann"}, time.Now()})

	checkLoss(t, "sorted without repetitions", kept, "", having(tags{"b", "", "A", "a"}))
	checkLoss(t, "two spellings", kept, "", having(tags{"New York", "new-york"}))
	checkLoss(t, "set in an interface", kept, "", having[any](&unordered{"", "a"}))
	checkLoss(t, "set", kept, "", having(numberSet{0: true, 1: true, 2: true}))
	checkLoss(t, "renamed keys", kept, "", having(headers{"user_agent": "curl"}))
	checkLoss(t, "sorted structs", kept, "", having(payments{{5}, {0}}))
	checkLoss(t, "computed zero", kept, "", having(new(big.Int).Sub(big.NewInt(5), big.NewInt(5))))
}

func TestNumbersInAnInterface(t *testing.T) {
	for _, n := range []json.Number{"0", "0.00", "-0", "0e5", "19.99", "1e300", "9007199254740992", "0.10000000000000001"} {
		checkLoss(t, string(n), kept, "", having(map[string]any{"n": n}))
	}
	for _, n := range []json.Number{"700000000000000123", "700000000000000100", "1.234567890123456789", "1e-400"} {
		checkLoss(t, string(n), refused, "rounded", having(map[string]any{"n": n}))
		checkLoss(t, "typed "+string(n), kept, "", having(n))
	}
	for _, format := range []string{"%.16g", "%.20g", "%.18E", "%.30f"} {
		checkLoss(t, format, kept, "", having[any](json.Number(fmt.Sprintf(format, -9.2))))
	}
	checkLoss(t, "raw", refused, "rounded", having[any](json.RawMessage(`{"id":700000000000000123}`)))
	checkLoss(t, "raw zero", kept, "", having[any](json.RawMessage(`0`)))
}

// jsonColumn is a document with an encoder of its own, as database libraries have them.
type jsonColumn map[string]any

func (c jsonColumn) MarshalJSON() ([]byte, error) { return json.Marshal(map[string]any(c)) }

func TestInterfacesBehindAnEncoder(t *testing.T) {
	body := map[string]any{"id": json.Number("700000000000000123")}
	checkLoss(t, "long id", refused, "rounded", having(jsonColumn(body)))
	checkLoss(t, "event with an encoder", refused, "rounded", sealed{[]any{body}})
	checkLoss(t, "typed list", refused, "rounded", having(jsonColumn{"ids": []int64{1<<53 + 1}}))
	checkLoss(t, "struct", tolerated, "Paid", having(jsonColumn{"event": &Paid{5}}))
	checkLoss(t, "whole", kept, "", having(jsonColumn{"a": json.Number("0"), "b": nil, "c": map[int]int{1: 2}, "d": 7e17}))
}

// sealed is a wrapper of events with an encoder of its own.
type sealed struct{ Data Event }

func (s sealed) MarshalJSON() ([]byte, error) { return json.Marshal(map[string]any{"Data": s.Data}) }

func storeOne[E any](t *testing.T, mode durable.Mode, event E, codecs ...durable.Codec) error {
	m := recorder[E](codecs...)
	m.Mode = mode
	return tell(t, durable.NewHost(memory.New(), m, creating), "1", event)
}

func TestWrappedEventKeepsItsTypeOrIsRefused(t *testing.T) {
	type note string
	type cached struct{ Total, double int }
	codec := durable.Types(2, map[string]Event{"paid": Paid{}, "voided": voided{}, "note": note("")})
	for _, mode := range []durable.Mode{durable.EventHistory, durable.Snapshot} {
		log := captureWarnings(t)
		for i, err := range []error{
			storeOne(t, mode, having[Event](Paid{5}), codec),
			storeOne(t, mode, new(having[Event](voided{})), codec),
			storeOne(t, mode, having[any](note("late")), codec),
			storeOne(t, mode, having[fmt.Stringer](time.Second), codec),
			storeOne(t, mode, sealed{Paid{5}}, codec),
		} {
			assert.ErrorIs(t, err, countersign.ErrMalformed, i)
			assert.ErrorContains(t, err, "embed a struct", i)
		}
		require.NoError(t, storeOne(t, mode, having(Paid{5}), codec))
		require.NoError(t, storeOne(t, mode, having[Event]("text"), codec))
		assert.Empty(t, log.String())

		assert.ErrorContains(t, storeOne(t, mode, cached{1, 2}, codec), "double")
		require.NoError(t, storeOne(t, mode, having[Event](Paid{5}), salted(codec)))
		assert.Contains(t, log.String(), "Paid, which comes back as")
		assert.ErrorContains(t, storeOne(t, mode, having[Event](note("late"))), "note, which comes back as")
		assert.ErrorContains(t, storeOne(t, mode, struct{ opaqueMoney }{opaqueMoney{5}}), "`json:\"-\"`")
	}
}
