package seal

import (
	"context"
	"math"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
