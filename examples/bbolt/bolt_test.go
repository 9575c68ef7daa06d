package bbolt_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/examples/bbolt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/driver/kv"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/storetest"
)

func TestDriver(t *testing.T) {
	storetest.RunDriver(t, func(t *testing.T) storetest.OpenDriver {
		f, err := bbolt.OpenFile(filepath.Join(t.TempDir(), "countersign.bolt"))
		if err != nil {
			t.Fatalf("open: %v", err)
		}
		t.Cleanup(func() { _ = f.Close() })
		return func(context.Context) (driver.Driver, error) { return engine.DriverOf(f.Open(nil).Store), nil }
	})
}

// A shared file is open while somebody has a handle on it, since only one process can have it
// open. So what a case reads after the last Close comes from the disk.
type shared struct {
	path    string
	mu      sync.Mutex
	file    *bbolt.File
	handles int
}

type handle struct {
	kv.Backend
	shared *shared
	once   sync.Once
}

func (s *shared) open(_ context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.handles == 0 {
		f, err := bbolt.OpenFile(s.path)
		if err != nil {
			return nil, err
		}
		s.file = f
	}
	s.handles++
	return &handle{Backend: s.file.OpenWith(&kv.OpenOptions{Clock: o.Clock, Faults: o.Faults, Telemetry: o.Telemetry, Keys: o.Keys}), shared: s}, nil
}

func (h *handle) Close() (err error) {
	h.once.Do(func() {
		err = h.Backend.Close()
		h.shared.mu.Lock()
		defer h.shared.mu.Unlock()
		if h.shared.handles--; h.shared.handles == 0 {
			err = errors.Join(err, h.shared.file.Close())
		}
	})
	return err
}

// skipUnlessThorough skips a test of the whole store. The engine is the same on every driver, so TestDriver finds most
// faults of a driver much sooner.
func skipUnlessThorough(t *testing.T) {
	t.Helper()
	if os.Getenv("COUNTERSIGN_TEST_THOROUGH") != "1" {
		t.Skip("rare: make thorough runs it")
	}
}

func TestConformance(t *testing.T) {
	skipUnlessThorough(t)
	storetest.Run(t, storetest.Harness{
		New: func(t storetest.T) storetest.Opener {
			return (&shared{path: filepath.Join(t.TempDir(), "countersign.bolt")}).open
		},
		Plant: func(ctx context.Context, b storetest.Backend, img durable.Image) error {
			return engine.Plant(ctx, b.(*handle).Store, img)
		},
		WriteRow:  writeRow,
		CountRows: countRows,
		Endings:   map[string]storetest.Ending{"failure of the store": failStatement},
		Faults:    true,
	})
}

// A killed process leaves the file as it was at one of these steps.
type steps struct {
	kv.Store
	step func()
}

func (s steps) Update(write func(kv.Writer) error) error {
	s.step()
	err := s.Store.Update(func(w kv.Writer) error {
		err := write(w)
		s.step() // everything is written, and nothing is committed
		return err
	})
	s.step()
	return err
}

// reopened closes the file with the handle, as a process does that ends.
type reopened struct {
	kv.Backend
	file *bbolt.File
}

func (r *reopened) Close() error { return r.file.Close() }

func ladder(*testing.T) storetest.Ladder {
	return storetest.Ladder{
		New: func(t storetest.T) string { return filepath.Join(t.TempDir(), "killed.bolt") },
		Open: func(_ context.Context, path string, step func()) (storetest.Backend, error) {
			f, err := bbolt.OpenFile(path)
			if err != nil {
				return nil, err
			}
			db := kv.NewDatabase(steps{bbolt.Rows(f.DB), step}, kv.Options{BusyTimeout: time.Minute, Poll: time.Second})
			return &reopened{db.Open(nil), f}, nil
		},
	}
}

func TestCrashLadder(t *testing.T)  { storetest.CrashLadder(t, ladder(t)) }
func TestCrashAppends(t *testing.T) { storetest.CrashAppends(t, ladder(t)) }
