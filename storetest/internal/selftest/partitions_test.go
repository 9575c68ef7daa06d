package selftest

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A store with partitions has no exact order between queues, so the cases must not demand one of it.
func TestStoreWithPartitionsPassesTheCasesOfLimits(t *testing.T) {
	catalogue.RunGroups(t, suite.Harness{Parallel: true, New: func(suite.T) suite.Opener {
		medium := memory.NewMedium()
		return func(_ context.Context, o suite.OpenOptions) (suite.Backend, error) {
			s := memory.OpenWith(medium, &memory.Options{Clock: o.Clock})
			options := engine.Options{BusyTimeout: time.Minute, Partition: func(...string) uint16 { return 1 }}
			return &meteredStore{engine.New(engine.DriverOf(s.Store), options), s}, nil
		}
	}}, "limits")
}
