package txn

import (
	"context"
	"crypto/rand"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// IDProperty names the store's id. It is random and never changes. A copy of the database has the
// same one, so what is sent again after a restore has the same keys.
const IDProperty = "id"

// readStoreID returns the store's id, or "" if it has none yet.
func readStoreID(ctx context.Context, db driver.Reader) (string, error) {
	return ReadProperty(ctx, db, schema.PropertyByName, IDProperty)
}

// EnsureStoreID returns the store's id. It writes only if there is none.
func EnsureStoreID(ctx context.Context, db driver.Driver) (string, error) {
	id, err := readStoreID(ctx, db)
	if err != nil || id != "" {
		return id, err
	}
	err = RunContended(ctx, db, func(ctx context.Context, tx driver.Tx) (err error) {
		id, err = readStoreID(ctx, tx)
		if err != nil || id != "" {
			return err
		}
		id = rand.Text()
		return tx.Write(ctx, table.Insert(schema.PropertyTable, schema.PropertyRow{Name: IDProperty, Value: id}).Write)
	}, func(err error) error {
		// The caller's own request was not begun, so its outcome is known.
		return &store.UnavailableError{Reason: "the store's id may not have been written", Err: err}
	})
	return id, err
}

// StoreID returns the store's id, and remembers it. Call it only when there is something to claim:
// an import can replace the id of an empty store. joined says that db is a user's transaction.
func (s *Shared) StoreID(ctx context.Context, db driver.Driver, joined bool) (string, error) {
	s.mu.Lock()
	id := s.id
	s.mu.Unlock()
	if id != "" {
		return id, nil
	}
	id, err := EnsureStoreID(ctx, db)
	if err != nil || joined { // what a transaction writes may be rolled back
		return id, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.id = id
	return id, nil
}

// ForgetStoreID makes the next caller read the id again.
func (s *Shared) ForgetStoreID() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.id = ""
}
