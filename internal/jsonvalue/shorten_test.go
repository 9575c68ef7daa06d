package jsonvalue_test

import (
	"testing"

	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/stretchr/testify/assert"
)

func TestShortenFloatsChangesOnlyPrintedFloats(t *testing.T) {
	for given, want := range map[string]string{
		`{"a": 0.33333333333333331, "b": [-0.10000000000000001 ]}`: `{"a": 0.3333333333333333, "b": [-0.1 ]}`,
		`0.33333333333333332`:  `0.3333333333333333`,
		`9.999999999999999e22`: `1e+23`,
	} {
		assert.Equal(t, want, string(jsonvalue.ShortenFloats([]byte(given))))
	}
	for _, kept := range []string{
		`"0.33333333333333331"`, `0.30000000000000004`, `1.50000000000000000`, `9007199254740993`, `9007199254740993.0`, `0.33333333333333333`,
		`0.333333333333333315`, `1.0000000000000001e999`, `1.0000000000000001e-999`, `[0.33333333333333331`,
	} {
		assert.Equal(t, kept, string(jsonvalue.ShortenFloats([]byte(kept))))
	}
}
