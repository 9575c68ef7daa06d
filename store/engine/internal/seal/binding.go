package seal

import (
	"context"
	"encoding/hex"
	"time"

	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A database is bound to its key store, because a missing key means "erased" only there. The key store has a key for bindingSubject,
// and bindingProperty is the id of that key.
const (
	bindingSubject  = "countersign-key-store"
	bindingProperty = "key store"
)

var (
	errNoKeyStore    = &store.UnusableError{Reason: "personal data is encrypted in this database: open it with its key store in the options"}
	errOtherKeyStore = &store.UnusableError{Reason: "the database is bound to another key store"}
	errUnconfirmed   = &store.UnusableError{Reason: "the key store opens none of the encrypted data that was tried: if it is the right one, confirm it with ConfirmKeyStore or countersign confirm-keys"}
)

// bindingState is what a handle knows about its key store.
type bindingState struct {
	boundUntil time.Time // until then, a write need not check the binding again
	opened     bool      // the key store has opened data of this database
	nextTry    time.Time // when a read may try to bind the database again
	search     keySearch
}

func (k *Keyring) readState() bindingState {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.binding
}

func (k *Keyring) updateState(update func(*bindingState)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	update(&k.binding)
}

func (k *Keyring) rememberBound() {
	k.updateState(func(b *bindingState) { b.boundUntil = time.Now().Add(keyMemory) })
}

// storeID returns what identifies the key store, or "" if no database was bound to it and create is false.
func (k *Keyring) storeID(ctx context.Context, create bool) (string, error) {
	key, err := k.ask(ctx, bindingSubject, create)
	if key == nil {
		return "", err
	}
	return hex.EncodeToString(idOfKey(key)), nil
}

// noteBound notes that the database is bound to the key store. What a transaction sees may be rolled back, so it counts for the handle
// only after the commit.
func (s *Sealer) noteBound() {
	if !s.inTx {
		s.rememberBound()
		return
	}
	var binding txBinding
	if s.port != nil {
		binding.frame = s.port.Savepoints().Top()
	}
	s.boundInTx.Store(&binding)
}

// A txBinding says that a user's transaction has seen the binding, or has written it.
type txBinding struct {
	frame *savepoint.Frame // of the once.In that was under way, or nil
}

func (s *Sealer) isBoundInTx() bool {
	binding := s.boundInTx.Load()
	return binding != nil && !binding.frame.IsUndone()
}

// Committed is called after the user's transaction has committed.
func (s *Sealer) Committed() {
	if s.isBoundInTx() {
		s.rememberBound()
	}
}

// checkBinding reports whether the database is bound. If it is, the error is nil only for that key store.
func (s *Sealer) checkBinding(ctx context.Context) (bound bool, err error) {
	want, err := txn.ReadProperty(ctx, s.reader, schema.PropertyByName, bindingProperty)
	if want == "" {
		return false, err
	}
	if s.store == nil {
		return true, errNoKeyStore
	}
	id, err := s.storeID(ctx, false)
	if err != nil {
		return true, err
	}
	if id != want {
		s.updateState(func(b *bindingState) { b.boundUntil = time.Time{} })
		return true, errOtherKeyStore
	}
	s.noteBound()
	return true, nil
}

// checkWrite returns nil if this handle may write personal data, and binds the database if needed. A handle without keys asks each
// time: another process can bind the database at any moment.
func (s *Sealer) checkWrite(ctx context.Context) error {
	if s.isBoundInTx() || time.Now().Before(s.readState().boundUntil) {
		return nil
	}
	if err := s.db.Writable(ctx); err != nil {
		return err
	}
	bound, err := s.checkBinding(ctx)
	if bound || err != nil || s.store == nil {
		return err
	}
	found, err := s.searchKeys(ctx)
	if err != nil {
		return err
	}
	if !found.opened && found.search.missing > 0 {
		return errUnconfirmed
	}
	return s.bind(ctx)
}

// checkErasure returns nil if a key that the key store lacks was destroyed. It relies on no earlier check of the binding, because
// observers pass an erased event for good.
func (s *Sealer) checkErasure(ctx context.Context) error {
	bound, err := s.checkBinding(ctx)
	if bound || err != nil {
		return err
	}
	found, err := s.searchKeys(ctx)
	if err != nil {
		return err
	}
	if !found.opened {
		return errUnconfirmed
	}
	s.noteOpened(ctx)
	return nil
}

// noteOpened binds the database after a read has opened some of its data, unless the reader can't write or is in a transaction.
func (s *Sealer) noteOpened(ctx context.Context) {
	due := false
	s.updateState(func(b *bindingState) {
		b.opened = true
		due = !s.inTx && b.boundUntil.IsZero() && !time.Now().Before(b.nextTry)
		if due {
			b.nextTry = time.Now().Add(keyMemory)
		}
	})
	if due {
		_ = s.checkWrite(ctx) // what was read is right in any case, and a later read tries again
	}
}

func (s *Sealer) bind(ctx context.Context) error {
	id, err := s.storeID(ctx, true)
	if err != nil {
		return err
	}
	err = changeBinding(ctx, s.db, func(ctx context.Context, tx driver.Tx, current string) error {
		switch current {
		case "":
			return txn.WriteProperty(ctx, tx, bindingProperty, current, id)
		case id:
			return nil
		}
		return errOtherKeyStore
	})
	if err == nil {
		s.noteBound()
	}
	return err
}

// changeBinding calls body with the binding, which nobody else can change meanwhile.
func changeBinding(ctx context.Context, db driver.Driver, body func(ctx context.Context, tx driver.Tx, current string) error) error {
	return txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		if err := tx.Reserve(ctx, bindingProperty); err != nil {
			return err
		}
		current, err := txn.ReadProperty(ctx, tx, schema.LockProperty, bindingProperty)
		if err != nil {
			return err
		}
		return body(ctx, tx, current)
	}, func(err error) error {
		return &store.UnavailableError{Reason: "it is not known whether the database was bound to its key store: try again", Err: err}
	})
}
