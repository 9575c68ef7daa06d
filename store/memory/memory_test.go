package memory_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest"
)

// handle is a store together with its medium, where images are planted.
type handle struct {
	*memory.Store
	medium *memory.Medium
}

func TestConformance(t *testing.T) {
	storetest.Run(t, storetest.Harness{
		Supports: backendtest.Features,
		New: func(storetest.T) storetest.Opener {
			medium := memory.NewMedium()
			return func(_ context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				return handle{memory.OpenWith(medium, &memory.Options{Clock: o.Clock, Faults: o.Faults, Telemetry: o.Telemetry, Keys: o.Keys}), medium}, nil
			}
		},
		Plant: func(_ context.Context, b storetest.Backend, img durable.Image) error {
			return b.(handle).medium.Plant(img)
		},
		WriteRow:  writeRow,
		CountRows: countRows,
		Endings:   map[string]storetest.Ending{"failure of the store": failStatement},
		Faults:    true,
		// There is no server: a handle that is gone is all that there is to lose.
		Kill: func(_ context.Context, b storetest.Backend) error { return b.Close() },
	})
}

// TestDriver checks what the engine needs of a database.
func TestDriver(t *testing.T) {
	storetest.RunDriver(t, func(*testing.T) storetest.OpenDriver {
		medium := memory.NewMedium()
		return func(context.Context) (driver.Driver, error) { return engine.DriverOf(memory.Open(medium).Store), nil }
	})
}

var order = durable.CreateOwner{Owner: "order-42", Mode: durable.EventHistory}

func TestZeroStoreIsClosed(t *testing.T) {
	var s memory.Store
	if _, err := s.CreateOwner(t.Context(), order); !errors.Is(err, store.ErrClosed) {
		t.Errorf("CreateOwner: %v", err)
	}
	if _, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "order-42"}); !errors.Is(err, store.ErrClosed) {
		t.Errorf("LoadOwner: %v", err)
	}
	if _, err := s.ReadDefinitions(t.Context(), "shop"); !errors.Is(err, store.ErrClosed) {
		t.Errorf("ReadDefinitions: %v", err)
	}
	body := func(context.Context, store.Backend) error { panic("the body must not run") }
	if err := s.Atomically(t.Context(), body); !errors.Is(err, store.ErrClosed) {
		t.Errorf("Atomically: %v", err)
	}
}

// A write waits for another caller's transaction, but not for ever. Reads do not
// wait at all.
func TestWriteBesideALongTransactionIsBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := memory.New()
		if _, err := s.CreateOwner(t.Context(), order); err != nil {
			t.Fatal(err)
		}
		err := s.Atomically(t.Context(), func(context.Context, store.Backend) error {
			if _, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "order-42"}); err != nil {
				t.Error(err)
			}
			var busy *store.BusyError
			_, err := s.CreateOwner(t.Context(), order)
			if !errors.As(err, &busy) || busy.Waited != memory.BusyTimeout || !errors.Is(err, countersign.ErrRetryable) {
				t.Errorf("want a *BusyError after %v, got %v", memory.BusyTimeout, err)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.CreateOwner(t.Context(), order); err != nil {
			t.Fatal(err)
		}
	})
}
