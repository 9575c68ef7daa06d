package jsonfields

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

type (
	swapAudit  struct{ Author string }
	swapCommon struct{ Tenant string }
	swapPayout struct {
		swapCommon
		*swapAudit
		Cents  int
		UserID string              `json:"user_id,omitempty"`
		Lines  []fitCard           `json:",omitzero"`
		ByName map[string]*fitCard `json:",omitempty"`
		At     time.Time           `json:",omitzero"`
		Extra  any                 `json:",omitempty"`
		Cache  int                 `json:"-"`
		Next   *swapPayout
	}
)

func TestSwappedFieldsAreFound(t *testing.T) {
	const whole = `"Tenant":"t","Cents":1`
	for _, c := range []struct {
		name, text string
		want       Rename // is found if it has both paths
	}{
		{"other case", `{"tenant":"t","CENTS":1}`, Rename{}},
		{"added field", `{"Tenant":"t"}`, Rename{}},
		{"removed field", `{` + whole + `,"Old":1}`, Rename{Stored: "Old"}},
		{"null is not missing", `{"Tenant":"t","Cents":null,"Old":1}`, Rename{Stored: "Old"}},
		{"renamed", `{"Tenant":"t","Amount":1}`, Rename{"Amount", "Cents"}},
		{"renamed and zero", `{"Tenant":"t","Amount":0}`, Rename{}},
		{"renamed and embedded", `{"Org":"t","Cents":1}`, Rename{"Org", "Tenant"}},
		{"two renamed", `{"Org":"","Amount":1}`, Rename{"Amount", "Cents"}},
		{"part of a row", `{"Tenant":"t","a":1,"b":2}`, Rename{Stored: "a"}},
		{"part of a row with a null", `{"Tenant":"t","a":1,"b":null}`, Rename{Stored: "a"}},
		{"other separator", `{` + whole + `,"a":1,"User-Id":"u"}`, Rename{"User-Id", "user_id"}},
		{"no separator", `{` + whole + `,"UserID":"u"}`, Rename{"UserID", "user_id"}},
		{"both spellings", `{` + whole + `,"UserID":"u","user_id":"u"}`, Rename{Stored: "UserID"}},
		{"in an optional list", `{` + whole + `,"Lines":[{"Number":"1"},{"PAN":"4"}]}`, Rename{"Lines.PAN", "Lines.Number"}},
		{"in a map", `{` + whole + `,"ByName":{"ann":{"PAN":"4"}}}`, Rename{"ByName.*.PAN", "ByName.*.Number"}},
		{"in different objects", `{` + whole + `,"Number":"4","Lines":[{}]}`, Rename{Stored: "Number"}},
		{"untyped", `{` + whole + `,"Extra":{"a":1}}`, Rename{}},
		{
			"deep", strings.Repeat(`{"Next":`, 12) + `{"Tenant":"t","Amount":1}` + strings.Repeat("}", 12),
			Rename{strings.Repeat("Next.", 12) + "Amount", strings.Repeat("Next.", 12) + "Cents"},
		},
	} {
		got, found := FindSwapped(reflect.TypeFor[*swapPayout](), []byte(c.text))
		assert.Equal(t, c.want, got, c.name)
		assert.Equal(t, c.want.Wanted != "", found, c.name)
	}
}
