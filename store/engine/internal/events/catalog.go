package events

import (
	"context"
	"sync"
	"time"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A Cache has the compiled definitions, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	mu         sync.Mutex
	catalogues map[string]*catalog // by event store
}

// A catalog is compiled definitions, and when they were changed last.
type catalog struct {
	*eventrules.Catalog
	changed time.Time
}

const maxCatalogs = 1_000

// catalog returns the compiled definitions of an event store from the cache. They may
// be outdated: the transaction of an append checks that.
func (e *Events) catalog(ctx context.Context, eventStore string) (*catalog, error) {
	e.cache.mu.Lock()
	known := e.cache.catalogues[eventStore]
	e.cache.mu.Unlock()
	if known != nil {
		return known, nil
	}
	definitions, changed, err := readDefinitions(ctx, e.db, schema.EventStoreByName, eventStore)
	if err != nil {
		return nil, err
	}
	compiled, err := eventrules.Compile(definitions)
	if err != nil {
		return nil, &store.UnusableError{Reason: "the definitions can't be read", Err: err}
	}
	made := &catalog{compiled, changed}
	if e.settlement != nil {
		return made, nil // don't cache definitions that a transaction has read: they may be rolled back
	}
	e.cache.mu.Lock()
	defer e.cache.mu.Unlock()
	if len(e.cache.catalogues) >= maxCatalogs {
		clear(e.cache.catalogues)
	}
	txn.Put(&e.cache.catalogues, eventStore, made)
	return made, nil
}

func (e *Events) forgetCatalog(eventStore string) {
	e.cache.mu.Lock()
	defer e.cache.mu.Unlock()
	delete(e.cache.catalogues, eventStore)
}
