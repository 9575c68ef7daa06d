package jsonvalue_test

import (
	"testing"

	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAmbiguities(t *testing.T) {
	for doc, pointers := range map[string][]string{
		`{"a":[0.1,1.50,1e2,-0,9007199254740992,0.30000000000000004,1e21,5e-324,123456789012345]}`: nil,
		`[9007199254740993,-9223372036854775807,18446744073709551615]`:                             nil,
		`[-9223372036854775809,18446744073709551617,9007199254740993.0]`:                           nil,
		`{"a":90071992547409931234567,"b":[1e400,0.1000000000000000055]}`:                          {"/b/0"},
		`{"a":1,"b":2,"a":3}`:                    {"/a"},
		`["\ud800","\ud83d\ude00",{"\udc00":1}]`: {"/0", "/2/\uFFFD"},
		`1e-400`:                                 nil,
		`-1e309`:                                 {""},
	} {
		var tree jsonvalue.Tree
		require.NoError(t, tree.Parse([]byte(doc), jsonvalue.Limits{}), doc)
		var got []string
		for _, a := range tree.Ambiguities(100) {
			got = append(got, a.Pointer)
		}
		assert.Equal(t, pointers, got, doc)
	}
}
