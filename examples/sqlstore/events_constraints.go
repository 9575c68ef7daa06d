package sqlstore

import (
	"fmt"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/eventlog/rules"
)

// rebuildIndex fills the table unique_values afresh for a sequence with next events, page by page. It runs in the
// transaction of an append. If that append is refused, the next one does the work again.
func (t *txn) rebuildIndex(q eventlog.Sequence, next uint64, catalog *rules.Catalog) error {
	if err := t.exec(`DELETE FROM unique_values WHERE `+inSequence, withSequence(q)...); err != nil {
		return err
	}
	for state := (rules.IndexState{Next: next}); state.Through < next; {
		page, err := t.readPage(eventlog.ReadEvents{Sequence: q, From: state.Through, Limit: catalog.IndexPageSize()})
		if err != nil {
			return err
		}
		var slice rules.Slice
		if err := t.readClaims(&slice, catalog.IndexTouch(q, state, page.Events)); err != nil {
			return err
		}
		state = catalog.IndexEvents(&slice, state, page.Events, page.Next)
		if err := t.writeClaims(q, slice.Changes()); err != nil {
			return err
		}
	}
	return nil
}

// readClaims adds the stored claims that a touch names to the slice.
func (t *txn) readClaims(slice *rules.Slice, touch rules.Touch) error {
	var found []rules.Claim
	for _, key := range touch.ClaimKeys {
		claims, err := t.claimsOfSource(touch.Sequence, key)
		if err != nil {
			return err
		}
		found = append(found, claims...)
	}
	for _, value := range touch.ClaimValues {
		claims, err := t.claimsOfValue(touch.Sequence, value)
		if err != nil {
			return err
		}
		found = append(found, claims...)
	}
	for _, claim := range found {
		slice.AddClaim(claim)
	}
	return nil
}

const selectClaims = `SELECT index_key, source, value, number FROM unique_values WHERE ` + inSequence

func claimFields(c *rules.Claim) []any {
	return []any{hashColumn(c.Index[:]), &c.Source, hashColumn(c.Value[:]), &c.Number}
}

func (t *txn) claimsOfSource(q eventlog.Sequence, key rules.ClaimKey) ([]rules.Claim, error) {
	return query(t, claimFields, selectClaims+` AND index_key = $4 AND source = $5`, withSequence(q, key.Index[:], key.Source)...)
}

func (t *txn) claimsOfValue(q eventlog.Sequence, v rules.ClaimValue) ([]rules.Claim, error) {
	return query(t, claimFields, selectClaims+` AND index_key = $4 AND value = $5`, withSequence(q, v.Index[:], v.Value[:])...)
}

// writeClaims deletes before it inserts, because a value can move from one source to another.
func (t *txn) writeClaims(q eventlog.Sequence, changes rules.Changes) error {
	for _, key := range changes.DeleteClaims {
		err := t.exec(`DELETE FROM unique_values WHERE `+inSequence+` AND index_key = $4 AND source = $5`,
			withSequence(q, key.Index[:], key.Source)...)
		if err != nil {
			return err
		}
	}
	for _, c := range changes.InsertClaims {
		err := t.exec(`INSERT INTO unique_values (event_store, namespace, sequence, index_key, source, value, number)
			VALUES ($1, $2, $3, $4, $5, $6, $7)`, withSequence(q, c.Index[:], c.Source, c.Value[:], c.Number)...)
		if err != nil {
			return err
		}
	}
	return nil
}

// A hashColumn scans a column of bytes into the array of a hash.
type hashColumn []byte

// Scan implements [database/sql.Scanner].
func (c hashColumn) Scan(stored any) error {
	hash, _ := stored.([]byte)
	if len(hash) != len(c) {
		return fmt.Errorf("want a hash of %d bytes, got %v", len(c), stored)
	}
	copy(c, hash)
	return nil
}
