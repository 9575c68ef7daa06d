package memory_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest"
)

func TestJobIsLeasedWhenItIsRecorded(t *testing.T) {
	backendtest.Leasing(t, storetest.Harness{New: func(storetest.T) storetest.Opener {
		medium := memory.NewMedium()
		return func(_ context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			return memory.OpenWith(medium, &memory.Options{Faults: o.Faults}), nil
		}
	}}, true)
}
