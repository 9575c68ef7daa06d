package memory

import (
	"context"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver/kv"
	"github.com/countersign/countersign/store/engine"
)

// BusyTimeout is how long a write waits for a transaction of another caller.
const BusyTimeout = 5 * time.Second

// A Medium is what outlives a handle: the place where a file or a server would be. Several
// stores may be open on one medium at once, as processes are on one database.
type Medium struct{ database *kv.Database }

// NewMedium returns an empty medium.
func NewMedium() *Medium {
	return &Medium{kv.NewDatabase(&state{}, kv.Options{BusyTimeout: BusyTimeout, Poll: time.Second})}
}

// Store is a handle on a medium. The zero Store is closed. Its everyday methods are [kv.Backend.InTx], which runs a
// function in a transaction, and [kv.Backend.Close]:
//
//	func (s *Store) InTx(ctx context.Context, body func(ctx context.Context, tx *Tx) error) error
//	func (s *Store) Close() error
//
// Package [github.com/countersign/countersign/store] lists the others under "Methods".
type Store = kv.Backend

// Tx is a backend in one transaction of [kv.Backend.InTx]. Its method [kv.Tx.Record] records a job, which a worker runs only
// if the transaction commits:
//
//	func (t Tx) Record(ctx context.Context, trigger, id string, payload any) error
//
// Package [github.com/countersign/countersign/store] lists the others under "Methods".
type Tx = kv.Tx

// New returns a store on a medium of its own.
func New() *Store { return Open(NewMedium()) }

// Options of a store. Nil and the zero Options are the defaults.
type Options = kv.OpenOptions

// Open returns another store on the medium.
func Open(m *Medium) *Store { return OpenWith(m, nil) }

// OpenWith is [Open] with options.
func OpenWith(m *Medium, opts *Options) *Store {
	if m == nil || m.database == nil {
		return &Store{}
	}
	s := m.database.OpenWith(opts)
	return &s
}

// Plant puts an image in place of an owner, as it is and without a check. It is for tests of what
// reads an image: corrupt ones, and ones at the limits. Of two records with the same id the last
// one stays. An image that no store can hold, as one of an unknown mode, is an
// [errors.ErrUnsupported].
func (m *Medium) Plant(img durable.Image) error {
	return engine.Plant(context.Background(), m.database.Open(nil).Store, img)
}
