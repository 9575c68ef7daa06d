package jsonfields

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestHasAllNamesFindsAnUnknownNameAtEveryLevel(t *testing.T) {
	type line struct{ Item string }
	fields := Compared(reflect.TypeFor[struct {
		Note   string
		Lines  [][]line
		ByShop map[string]*line
		Any    any
	}]())
	for text, want := range map[string]bool{
		`null`:                              true,
		`"text"`:                            true,
		`{"Note":"\\\"Old\":{[\\"}`:         true,
		`{"Any":{"a":[{"b":1}]},"Note":""}`: true,
		`{"Lines":[[{"Item":"a"},{"Item":"b"}],[{"Item":"c"}]],"Note":""}`: true,
		`{"ByShop":{"a":{"Item":"x"},"b":null,"c":{"Item":"y"}}}`:          true,
		`{"Note":"\\", "Old" : 1}`:                                         false,
		`{"Any":{"a":1},"Old":1}`:                                          false,
		`{"Lines":[[{"Item":"a"}],[{"Note":"b"}]]}`:                        false,
		`{"Lines":[[{"Item":"a"}]],"Item":"b"}`:                            false,
		`{"ByShop":{"a":{"Item":"x"},"b":{"Old":1}}}`:                      false,
		`{"note":"a"}`: false,
	} {
		assert.Equal(t, want, fields.HasAllNames([]byte(text)), text)
	}
}
