package seal

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	keyOf   = table.NewQuery(schema.KeyTable, "subject", "", table.Confirmed)
	lockKey = table.With(keyOf, table.Locked)

	subjectsAfter = table.NewQuery(schema.KeyTable, "", "subject", table.Show("subject"))
)

// Keys implements [countersign.KeyStore]. A nil *Keys behaves like a closed store.
type Keys struct {
	db driver.Driver
}

// NewKeys returns the key store in the database of a handle.
func NewKeys(h *txn.Handle) *Keys {
	return &Keys{db: h.DB}
}

// SubjectKey implements [countersign.KeyStore].
func (k *Keys) SubjectKey(ctx context.Context, subject string, create bool) (key []byte, err error) {
	if err := txn.CheckCall(ctx, k == nil, countersign.CheckIdentity("subject", subject)); err != nil {
		return nil, err
	}
	known := table.Find(keyOf, schema.KeyRow{Subject: subject})
	if err := k.db.Read(ctx, &known.Read); err != nil {
		return nil, err
	}
	for row := range known.Each {
		key = row.Key
	}
	if len(key) > 0 || !create {
		return key, nil
	}
	return key, k.change(ctx, subject, func(tx driver.Tx, row schema.KeyRow, now time.Time) error {
		if key = row.Key; len(key) > 0 {
			return nil
		}
		key = make([]byte, keyBytes)
		_, _ = rand.Read(key) // never fails
		return tx.Write(ctx, table.Put(schema.KeyTable, schema.KeyRow{Subject: subject, Key: key, CreatedAt: now}).Write)
	})
}

// DestroySubjectKey implements [countersign.KeyStore]. If this database is bound to a key store and is none itself, an
// unknown subject gets a [*countersign.MalformedError], because its key can only be in the store of Options.Keys.
func (k *Keys) DestroySubjectKey(ctx context.Context, subject string) error {
	if err := txn.CheckCall(ctx, k == nil, countersign.CheckIdentity("subject", subject)); err != nil {
		return err
	}
	if subject == bindingSubject {
		return &countersign.MalformedError{Field: "subject", Reason: "is reserved: its key identifies the key store"}
	}
	var isKnown bool
	err := k.change(ctx, subject, func(tx driver.Tx, row schema.KeyRow, now time.Time) error {
		isKnown = len(row.Key) > 0 || !row.DestroyedAt.IsZero()
		if len(row.Key) == 0 {
			return nil
		}
		row.Key, row.DestroyedAt = nil, now
		return tx.Write(ctx, table.Put(schema.KeyTable, row).Write)
	})
	if err != nil || isKnown {
		return err
	}
	return k.refuseIfKeysAreElsewhere(ctx)
}

// refuseIfKeysAreElsewhere returns an error if this database is bound to a key store, and has no key itself. Any key
// counts, because a wrapper of the key store can rename the subjects, also that of the binding.
func (k *Keys) refuseIfKeysAreElsewhere(ctx context.Context) error {
	boundTo, err := txn.ReadProperty(ctx, k.db, schema.PropertyByName, bindingProperty)
	if err != nil || boundTo == "" {
		return err
	}
	first := table.Find(subjectsAfter, schema.KeyRow{})
	first.Limit = 1
	if err := k.db.Read(ctx, &first.Read); err != nil || first.Found.Len() > 0 {
		return err
	}
	return &countersign.MalformedError{
		Field:  "subject",
		Reason: "has no key here, because this database keeps its keys in another store: call DestroySubjectKey on the store in Options.Keys",
	}
}

// change calls f with the row of a subject, which nobody else can change meanwhile.
func (k *Keys) change(ctx context.Context, subject string, f func(tx driver.Tx, row schema.KeyRow, now time.Time) error) error {
	return txn.Run(ctx, k.db, func(ctx context.Context, tx driver.Tx) error {
		if err := tx.Reserve(ctx, "subject key\x00"+subject); err != nil {
			return err
		}
		known := table.Find(lockKey, schema.KeyRow{Subject: subject})
		if err := tx.Read(ctx, &known.Read); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		row := schema.KeyRow{Subject: subject}
		for found := range known.Each {
			row = found
		}
		return f(tx, row, eventrules.Microseconds(now))
	}, func(err error) error {
		return &store.UnavailableError{Reason: "it is not known whether the key of a subject was changed: try again", Err: err}
	})
}

// ConfirmKeyStore binds this database to the key store of the request, on an operator's word, and records that as an act. From then on,
// data whose key is not in that key store counts as erased. If the database is bound to it already, nothing changes.
//
// If it is bound to another one and Replace is false, the error is a [*countersign.MalformedError]. You can repeat the call after any
// error.
func (k *Keys) ConfirmKeyStore(ctx context.Context, req countersign.ConfirmKeyStore) error {
	act := audit.Act{Operator: req.Operator, Reason: req.Reason, Action: "confirm-keys"}
	if err := txn.CheckCall(ctx, k == nil, act.Check()); err != nil {
		return err
	}
	if req.Keys == nil {
		return &countersign.MalformedError{Field: "key store", Reason: "is nil"}
	}
	id, err := NewKeyring(req.Keys).storeID(ctx, true)
	if err != nil {
		return err
	}
	return changeBinding(ctx, k.db, func(ctx context.Context, tx driver.Tx, current string) error {
		switch {
		case current == id:
			return nil
		case current != "" && !req.Replace:
			return &countersign.MalformedError{Field: "key store", Reason: "is not the one that the database is bound to: replace that only if it is lost"}
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		if err := txn.WriteProperty(ctx, tx, bindingProperty, current, id); err != nil {
			return err
		}
		return tx.Write(ctx, acts.Record(now, act.Operator, act.Reason, act.Action, countersign.NewSubject("keys", id)))
	})
}
