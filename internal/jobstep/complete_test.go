package jobstep

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
)

type (
	amount struct {
		Cents    int
		Currency string
	}
	transfer struct {
		ID     string
		Amount amount
		Tags   []string
		Memo   string `json:"memo,omitempty"`
	}
	sparse struct {
		ID    string `json:"id,omitempty"`
		Cents int    `json:"cents,omitempty"`
	}
	// expandable decodes itself, like the objects of Stripe's SDK, which also take a bare id.
	expandable sparse
)

func (e *expandable) UnmarshalJSON(text []byte) error {
	if json.Unmarshal(text, &e.ID) == nil {
		return nil
	}
	return json.Unmarshal(text, (*sparse)(e))
}

// checkForFlow checks that the store and the worker both accept, or both refuse, the evidence of a call without a
// look-up.
func checkForFlow[T any](t *testing.T, evidence string, isAccepted bool) {
	t.Helper()
	for _, err := range []error{storedForm[T](t).CheckForFlow(evidence, false), CheckEvidenceOfFlow(reflect.TypeFor[T](), evidence)} {
		if isAccepted {
			assert.NoError(t, err, evidence)
		} else {
			assert.ErrorIs(t, err, countersign.ErrMalformed, evidence)
		}
	}
}

func TestIDIsEvidenceForAFlowOnlyIfItIsTheWholeResult(t *testing.T) {
	checkForFlow[string](t, "tr_1", true)
	checkForFlow[struct{}](t, "tr_1", true)
	checkForFlow[*struct{ ID string }](t, "tr_1", true)
	checkForFlow[int](t, "42", true)
	checkForFlow[time.Time](t, `"2030-01-01T00:00:00Z"`, true)
	for _, id := range []string{"tr_1", `"tr_1"`, "42", "null"} {
		checkForFlow[transfer](t, id, false)
		checkForFlow[*sparse](t, id, false)
		checkForFlow[expandable](t, id, false)
		assert.NoError(t, storedForm[transfer](t).CheckForFlow(id, true), "the look-up can supply the rest")
	}
}

func TestFlowGetsOnlyCompleteJSON(t *testing.T) {
	encoded, err := json.Marshal(transfer{ID: "tr_1"})
	require.NoError(t, err)
	checkForFlow[transfer](t, string(encoded), true)
	checkForFlow[transfer](t, `{"id":"a","amount":{"cents":1,"currency":"EUR"},"tags":["x"]}`, true)
	checkForFlow[transfer](t, `{"ID":"a","Amount":{"Cents":null,"Currency":null},"Tags":null}`, true)
	checkForFlow[transfer](t, `{"ID":"a","Amount":null,"Tags":null}`, true)
	checkForFlow[sparse](t, `{"id":"a"}`, true)
	checkForFlow[map[string]int](t, `{"cents":1}`, true)
	checkForFlow[struct{}](t, `{}`, true)
	for evidence, lacking := range map[string]string{
		`{"ID":"a"}`: "lacks Amount, Tags,",
		`{"ID":"a","Amount":{"Cents":1},"Tags":null}`:        "lacks Amount.Currency,",
		`{"ID":null,"Amount":{"Currency":null},"Tags":null}`: "lacks Amount.Cents,",
	} {
		checkForFlow[transfer](t, evidence, false)
		assert.ErrorContains(t, storedForm[transfer](t).CheckForFlow(evidence, true), lacking)
	}
}

func TestEvidenceWithoutAResultIsAcceptedAndGivesNone(t *testing.T) {
	type nested struct{ Amount amount }
	type single struct {
		ID string `json:"id,omitempty"`
	}
	for _, resultType := range []reflect.Type{
		reflect.TypeFor[transfer](), reflect.TypeFor[sparse](), reflect.TypeFor[nested](), reflect.TypeFor[single](),
		reflect.TypeFor[map[string]any](), reflect.TypeFor[any](), reflect.TypeFor[json.RawMessage](),
	} {
		form, err := FormOf(resultType)
		require.NoError(t, err)
		for _, evidence := range []string{NoResult, "{ }"} {
			assert.NoError(t, form.CheckForFlow(evidence, false), resultType)
			assert.ErrorContains(t, CheckEvidenceOfFlow(resultType, evidence), "needs its outcome", resultType)
		}
	}
}

func TestSampleHasTheFieldsThatTheZeroValueOmits(t *testing.T) {
	assert.Equal(t, `{"ID":"","Amount":{"Cents":0,"Currency":""},"Tags":null,"memo":null}`, storedForm[transfer](t).Sample())
	assert.Equal(t, `{"cents":null,"id":null}`, storedForm[*sparse](t).Sample())
}

func TestWorkerChecksAResultThatIsTooLongForItsStoredForm(t *testing.T) {
	type long struct {
		ID      string
		Amounts [200]amount
	}
	require.Nil(t, storedForm[long](t).Zero)
	checkForFlow[long](t, "tr_1", false)
	assert.ErrorContains(t, CheckEvidenceOfFlow(reflect.TypeFor[long](), `{"ID":"tr_1"}`), "lacks Amounts")
}
