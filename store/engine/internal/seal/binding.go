package seal

import (
	"context"
	"encoding/hex"
	"math"
	"time"

	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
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

// sealedColumns are the places of encrypted data.
var sealedColumns = []struct {
	scan   *driver.Query
	column int
}{
	{&schema.EventTable.AllRows.Query, table.Positions(&schema.EventTable.Table, "content")[0]},
	{&schema.EffectReceiptTable.AllRows.Query, table.Positions(&schema.EffectReceiptTable.Table, "response")[0]},
}

// maxMissingKeys ends a search, so that a wrong key store is not asked for every person.
const maxMissingKeys = 1_000

// A keySearch says how far a handle has searched an unbound database for data that its key store opens. It outlives a request, whose
// context can be too short for a large database.
type keySearch struct {
	place   int       // in sealedColumns
	after   []any     // the key of the last row; nil at the beginning of a table
	missing int       // keys that the key store did not have
	expires time.Time // of the result; zero until the search has ended
}

// searchKeys reads encrypted data until the key store opens some.
func (s *Sealer) searchKeys(ctx context.Context) (bindingState, error) {
	state := s.readState()
	search := &state.search
	if !search.expires.IsZero() && time.Now().After(search.expires) {
		*search = keySearch{}
	}
	var err error
	tried := map[string]bool{}
	for err == nil && !state.opened && search.expires.IsZero() {
		state.opened, err = s.searchPage(ctx, search, tried)
		if search.place == len(sealedColumns) || search.missing >= maxMissingKeys {
			search.expires = time.Now().Add(keyMemory)
		}
	}
	s.updateState(func(b *bindingState) {
		b.search = *search
		b.opened = b.opened || state.opened
	})
	return state, err
}

func (s *Sealer) searchPage(ctx context.Context, search *keySearch, tried map[string]bool) (opened bool, err error) {
	place := sealedColumns[search.place]
	t := place.scan.Table
	if search.after == nil {
		search.after = table.Lowest(t, math.MinInt64)
	}
	page := driver.Read{Query: place.scan, LookUps: driver.Rows{Width: t.Key, Values: search.after}, Limit: table.PageRows}
	if err := s.reader.Read(ctx, &page); err != nil {
		return false, err
	}
	if page.Found.Len() == 0 {
		search.place++
		search.after = nil
	}
	for i := range page.Found.Len() {
		row := page.Found.Row(i)
		data, _ := row[place.column].([]byte)
		if c, ok := parseCiphertext(data); ok && !tried[c.keyName()] {
			key, err := s.askFor(ctx, c)
			if key != nil || err != nil {
				return key != nil, err
			}
			tried[c.keyName()] = true
			search.missing++
		}
		search.after = append([]any(nil), row[:t.Key]...)
	}
	return false, nil
}
