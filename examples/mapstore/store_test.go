package mapstore_test

import (
	"context"
	"go/build"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/examples/mapstore"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/storetest"
)

// The suite runs the cases that apply to the store, and its summary says what they have proved.
func TestConformance(t *testing.T) {
	storetest.Run(t, storetest.Harness{
		New: func(storetest.T) storetest.Opener {
			db := &mapstore.Database{} // a new, empty one for each case
			return func(_ context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				return db.Open(o.Clock), nil
			}
		},
		Lacks: []rules.Feature{rules.NamedLimits, rules.GivingUp, rules.UniqueKeys},
	})
}

// The compiler would let an example in this module import what no user can.
func TestImportsNothingInternal(t *testing.T) {
	example, err := build.ImportDir(".", 0)
	require.NoError(t, err)
	require.NotEmpty(t, example.Imports)
	for _, imported := range append(example.Imports, example.XTestImports...) {
		assert.NotContains(t, imported, "/internal")
	}
}
