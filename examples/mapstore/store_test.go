package mapstore_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/examples/mapstore"
	"github.com/countersign/countersign/storetest"
)

// The suite runs the cases that apply to the store, and its summary says what they have proved.
func TestConformance(t *testing.T) {
	storetest.Run(t, storetest.Harness{New: func(storetest.T) storetest.Opener {
		db := &mapstore.Database{} // a new, empty one for each case
		return func(_ context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			return db.Open(o.Clock), nil
		}
	}})
}
