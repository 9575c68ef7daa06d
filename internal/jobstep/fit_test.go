package jobstep

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

type (
	fitCard  struct{ Number string }
	fitOrder struct {
		ID     string `json:"id"`
		Cents  int
		Card   *fitCard
		Lines  []fitCard
		ByName map[string]fitCard
		At     time.Time
		Next   *fitOrder
	}
	selfEncoded struct{ Hidden string }
)

func (selfEncoded) MarshalJSON() ([]byte, error) { return []byte(`{"shown":1}`), nil }

func TestRenamedFieldsAreFound(t *testing.T) {
	const rest = `"At":"2030-01-01T00:00:00Z","Next":null`
	for text, want := range map[string]Rename{
		`{"ID":"a","cents":1,"Card":null,"Lines":[],"ByName":{},` + rest + `}`: {},
		`{"id":"a"}`: {},
		`{"id":"a","Cents":1,"Card":null,"Lines":[],"ByName":{},"Removed":1,` + rest + `}`:              {},
		`{"id":"a","A":0,"B":"","C":null,"D":false,"E":[],"F":{"G":0.0},"H":"0001-01-01T00:00:00Z"}`:    {},
		`{"id":"a","Amount":1,"Card":null,"Lines":[],"ByName":{},` + rest + `}`:                         {"Amount", "Cents"},
		`{"id":"a","Cents":1,"Card":{"PAN":"4"},"Lines":[],"ByName":{},` + rest + `}`:                   {"Card.PAN", "Card.Number"},
		`{"id":"a","Cents":1,"Card":null,"Lines":[{"Number":""},{"PAN":"4"}],"ByName":{},` + rest + `}`: {"Lines.PAN", "Lines.Number"},
		`{"id":"a","Cents":1,"Card":null,"Lines":[],"ByName":{"ann@x":{"PAN":"4"}},` + rest + `}`:       {"ByName.*.PAN", "ByName.*.Number"},
		`{"id":"a","Cents":1,"Number":"4","Card":{},"Lines":[],"ByName":{},` + rest + `}`:               {"Number", "Card.Number"},
	} {
		got, found := ComparedFields(reflect.TypeFor[fitOrder]()).FindRenamed([]byte(text))
		if assert.Equal(t, want != Rename{}, found, text) && found {
			assert.Equal(t, want, got, text)
		}
	}
}

func isMisfit[T any](text string) bool {
	err := Decode(Step{State: Done, Result: []byte(text)}, new(T))
	return IsMisfit(err)
}

func TestResultNeedsOneKnownField(t *testing.T) {
	assert.True(t, isMisfit[int](`"text"`))
	assert.True(t, isMisfit[fitCard](`{"PAN":"4"}`))
	assert.True(t, isMisfit[[]*fitCard](`[{"Number":"4"},{"PAN":"4"}]`))
	assert.True(t, isMisfit[map[string]fitCard](`{"a":{"PAN":"4"},"b":{"Number":"4"}}`))

	assert.False(t, isMisfit[fitCard](`{"PAN":"4","number":""}`))
	assert.False(t, isMisfit[fitCard](`{"PAN":""}`), "nothing is lost")
	assert.False(t, isMisfit[fitCard](`null`))
	assert.False(t, isMisfit[struct{}](`{"PAN":"4"}`), "the result is no longer needed")
	assert.False(t, isMisfit[map[string]string](`{"PAN":"4"}`))
	assert.False(t, isMisfit[struct {
		Price int `json:"price_€"` // package json ignores this tag
	}](`{"Price":1}`))
	assert.False(t, isMisfit[selfEncoded](`{"shown":1}`))
}
