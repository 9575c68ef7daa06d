package jsonfields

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
)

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
		got, found := Compared(reflect.TypeFor[fitOrder]()).FindRenamed([]byte(text))
		if assert.Equal(t, want != Rename{}, found, text) && found {
			assert.Equal(t, want, got, text)
		}
	}
}
