package engine

import (
	"context"
	"crypto/rand"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// idProperty names the store's id. It is random and never changes. A copy of the database has the
// same one, so what is sent again after a restore has the same keys.
const idProperty = "id"

// Initialise gives a store its id, unless it has one. The keys that jobs and effects send to other
// systems depend on it. A backend calls it after it has created its tables, so that every backup
// has the id. Otherwise the first claim creates it. The errors are those of package [store].
func Initialise(ctx context.Context, s Store) error {
	if err := checkCall(ctx, s.Owners == nil, nil); err != nil {
		return err
	}
	_, err := ensureStoreID(ctx, DriverOf(s))
	return err
}

// readStoreID returns the store's id, or "" if it has none yet.
func readStoreID(ctx context.Context, db driver.Reader) (string, error) {
	return readProperty(ctx, db, storeByName, idProperty)
}

// ensureStoreID returns the store's id. It writes only if there is none.
func ensureStoreID(ctx context.Context, db driver.Driver) (string, error) {
	id, err := readStoreID(ctx, db)
	if err != nil || id != "" {
		return id, err
	}
	err = change(ctx, db, func(ctx context.Context, tx driver.Tx) (err error) {
		id, err = readStoreID(ctx, tx)
		if err != nil || id != "" {
			return err
		}
		id = rand.Text()
		return tx.Write(ctx, storeTable.insert(storeRow{idProperty, id}).Write)
	}, func(err error) error {
		// The caller's own request was not begun, so its outcome is known.
		return &store.UnavailableError{Reason: "the store's id may not have been written", Err: err}
	})
	return id, err
}

// storeID returns the store's id, and remembers it. Call it only when there is something to claim:
// an import can replace the id of an empty store. joined says that db is a user's transaction.
func (s *shared) storeID(ctx context.Context, db driver.Driver, joined bool) (string, error) {
	s.mu.Lock()
	id := s.id
	s.mu.Unlock()
	if id != "" {
		return id, nil
	}
	id, err := ensureStoreID(ctx, db)
	if err != nil || joined { // what a transaction writes may be rolled back
		return id, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.id = id
	return id, nil
}

// forgetStoreID makes the next caller read the id again.
func (s *shared) forgetStoreID() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.id = ""
}
