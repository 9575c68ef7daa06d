package jobstep

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
)

func storedForm[T any](t *testing.T) Form {
	t.Helper()
	form, err := FormOf(reflect.TypeFor[T]())
	require.NoError(t, err)
	text, err := json.Marshal(Note{Form: form})
	require.NoError(t, err)
	return DecodeNote(text).Form
}

// becomes checks that the store accepts the evidence, and that the job gets this result from it.
func becomes[T any](t *testing.T, evidence string, want T) {
	t.Helper()
	assert.NoError(t, storedForm[T](t).Check(evidence))
	var got T
	err := Decode(Step{State: Done, Evidence: evidence}, &got)
	assert.NoError(t, err)
	assert.Equal(t, want, got)
}

func isRefused[T any](t *testing.T, evidence string) {
	t.Helper()
	assert.ErrorIs(t, storedForm[T](t).Check(evidence), countersign.ErrMalformed, evidence)
}

func TestEvidenceThatIsAcceptedBecomesAResult(t *testing.T) {
	type tagged struct {
		Charge string `json:"id"`
		Bank   string
	}
	type oneString struct {
		Charge string
		Cents  int
	}
	type twoStrings struct{ Charge, Bank string }
	becomes(t, "ch_1", "ch_1")
	becomes(t, "42", "42")
	becomes(t, "42", 42)
	becomes(t, "ch_1", struct{}{})
	becomes(t, "ch_1", &tagged{Charge: "ch_1"})
	becomes(t, "ch_1", oneString{Charge: "ch_1"})
	becomes(t, `{"bank":"b"}`, twoStrings{Bank: "b"})
	becomes(t, `["a"]`, []string{"a"})
	isRefused[int](t, "ch_1")
	isRefused[string](t, `{"id":"ch_1"}`)
	isRefused[twoStrings](t, "ch_1")
	isRefused[[]string](t, "42")
}

type card struct {
	Last4 string `json:"last4,omitempty"`
}

type bookkeeping struct{ Ledger string }

type payment struct {
	bookkeeping
	ID      string          `json:"id"`
	Cents   int             `json:"cents,omitempty"`
	Card    *card           `json:"card,omitempty"`
	Tried   []card          `json:"tried,omitempty"`
	ByShop  map[string]card `json:"by_shop,omitempty"`
	Raw     json.RawMessage `json:"raw,omitempty"`
	Earlier *payment        `json:"earlier,omitempty"`
	Secret  string          `json:"-"`
}

func TestEvidenceWithAMistypedFieldIsRefused(t *testing.T) {
	for _, evidence := range []string{
		`{"id":"a","cent":5}`, ` {"id":"a","cent":5}`, `{"id":"a","Secret":"s"}`, `{"id":"a","card":{"last":"4242"}}`,
		`{"id":"a","tried":[{"last4":"1"},{"last":"2"}]}`, `{"id":"a","by_shop":{"x":{"last":"1"}}}`, `{"id":"a","earlier":{"di":"b"}}`,
	} {
		isRefused[payment](t, evidence)
	}
	isRefused[card](t, `{"last":"4242"}`)
	isRefused[[]card](t, `[{"last":"4242"}]`)
	assert.ErrorContains(t, storedForm[*card](t).Check(`{"last":"4242"}`), `"last", which the call's result does not have. It lacks last4`)

	becomes(t, `{"ID":"a","cents":5,"ledger":"l"}`, payment{bookkeeping: bookkeeping{"l"}, ID: "a", Cents: 5})
	becomes(t, `{"id":"a","by_shop":{"x":{"last4":"1"}},"raw":{"any":1}}`, payment{ID: "a", ByShop: map[string]card{"x": {"1"}}, Raw: []byte(`{"any":1}`)})
	becomes(t, `{"last4":"4242","brand":"visa"}`, card{"4242"})
	becomes(t, `{"any":true}`, map[string]any{"any": true})
}

func TestFieldsOfRecursiveTypesAreBounded(t *testing.T) {
	type list []list
	type node struct{ A, B, C, D, E, F, G, H *node }
	assert.Nil(t, storedForm[list](t).Fields)
	text, err := json.Marshal(storedForm[node](t).Fields)
	require.NoError(t, err)
	assert.Less(t, len(text), 2<<10)
	isRefused[node](t, `{"a":{"z":null}}`)
}
