package schema

import (
	"crypto/sha256"
	"encoding/binary"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/engine/internal/table"
)

type (
	// A PagedRow is a large checkpoint without its entries. Those are spread over pages, so that a fact changes only one of them.
	//
	// The owner has a [CheckpointRow], too. That one is rewritten seldom. Both are true at their own positions, and the
	// greater position counts.
	PagedRow struct {
		Projection string
		Owner      string // its id
		Observer   int64  // the key of the projection's observer
		Through    uint64
		Version    uint64
		Pages      int
		Size       int // of the ids and values of all entries, in bytes
		SavedAt    time.Time
	}

	// A PageRow has the entries of one page, sorted by id. It is written only while its [PagedRow] is locked.
	PageRow struct {
		Projection string
		Owner      string
		Page       int // see [PagedRow.PageOf]
		Entries    []byte
	}
)

// The tables and common queries of large checkpoints.
var (
	PagedTable = table.New("paged_checkpoints", func(r *PagedRow) []table.Column {
		return []table.Column{
			table.Key("projection", &r.Projection).Max(projectionBytes),
			table.Key("owner_id", &r.Owner).Max(durable.MaxOwnerBytes),
			table.Required("observer_key", &r.Observer),
			table.Required("through", &r.Through),
			table.Required("version", &r.Version),
			table.Required("pages", &r.Pages),
			table.Required("size", &r.Size),
			table.Required("saved_at", &r.SavedAt),
		}
	})
	PageTable = table.New("checkpoint_pages", func(r *PageRow) []table.Column {
		return []table.Column{
			table.Key("projection", &r.Projection).Max(projectionBytes),
			table.Key("owner_id", &r.Owner).Max(durable.MaxOwnerBytes),
			table.Key("page", &r.Page),
			table.Required("entries", &r.Entries),
		}
	})

	PagedOf = table.NewQuery(PagedTable, "projection owner_id", "")
	PagesOf = table.NewQuery(PageTable, "projection owner_id", "")
)

// PageOf returns the page of an entity. r.Pages must be positive.
func (r PagedRow) PageOf(entityID string) int {
	sum := sha256.Sum256([]byte(entityID))
	return int(binary.BigEndian.Uint32(sum[:])>>1) % r.Pages
}

// IsOrphan reports whether the owner was erased or the projection dropped. Both delete the pages, so only a store
// whose backfill is unfinished has orphans. A row that does not exist is passed as the zero value.
func (r PagedRow) IsOrphan(owner OwnerRow, observer ObserverRow) bool {
	return owner.Closed == OwnerErased || observer.Key != r.Observer
}
