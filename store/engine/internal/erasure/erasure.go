package erasure

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An Erasure is the progress of deleting an owner or a namespace. Its JSON is stored as a property.
type Erasure struct {
	Owner      string    `json:"owner,omitzero"`
	EventStore string    `json:"event_store,omitzero"`
	Namespace  string    `json:"namespace,omitzero"`
	Since      time.Time `json:"since"`
	Steps      int       `json:"steps"`             // so far; it shows others that the erasure moves
	Parents    []Parent  `json:"parents,omitempty"` // whose rows are still to be deleted

	// NotBefore is set if this is only the second look at a dropped queue: see detachQueue.
	NotBefore time.Time `json:"not_before,omitzero"`
}

// A Parent is a row with whose key the rows of other tables begin.
type Parent struct {
	Table string `json:"table"`
	Key   int64  `json:"key"`
	Done  int    `json:"done,omitzero"` // how many of its childTables have no more rows
}

const erasurePrefix = "erasure/"

// DroppedNamespace returns the namespace that is being dropped, or the zero value.
func (e *Erasure) DroppedNamespace() countersign.Namespace {
	return countersign.Namespace{EventStore: e.EventStore, Name: e.Namespace}
}

func ownerProperty(owner string) string { return erasurePrefix + "owner/" + owner }

// NamespaceProperty names the property that exists while the drop of a namespace is unfinished. Requests read it together
// with their own rows.
func NamespaceProperty(ns countersign.Namespace) string {
	return fmt.Sprintf("%snamespace/%d/%s/%s", erasurePrefix, len(ns.EventStore), ns.EventStore, ns.Name)
}

// String says what is being erased, for messages.
func (e *Erasure) String() string {
	if e.Owner != "" {
		return fmt.Sprintf("owner %q", e.Owner)
	}
	return fmt.Sprintf("namespace %q in event store %q", e.Namespace, e.EventStore)
}

func (e *Erasure) row(name string) schema.PropertyRow {
	value, _ := json.Marshal(e) // texts, numbers and the store's times can always be encoded
	return schema.PropertyRow{Name: name, Value: string(value)}
}

func decode(value string) (*Erasure, error) {
	var e Erasure
	if err := json.Unmarshal([]byte(value), &e); err != nil {
		return nil, &store.UnusableError{Reason: "the record of an unfinished erasure is damaged", Err: err}
	}
	return &e, nil
}

// Each calls f with the stored erasures and the names of their properties.
func Each(ctx context.Context, r driver.Reader, f func(name string, e *Erasure)) error {
	const pageSize = 100
	for after := (schema.PropertyRow{Name: erasurePrefix}); ; {
		page := table.Find(schema.PropertiesAfter, after)
		page.Limit = pageSize
		if err := r.Read(ctx, &page.Read); err != nil {
			return err
		}
		for after = range page.Each {
			if !strings.HasPrefix(after.Name, erasurePrefix) {
				return nil
			}
			e, err := decode(after.Value)
			if err != nil {
				return err
			}
			f(after.Name, e)
		}
		if page.Found.Len() < pageSize {
			return nil
		}
	}
}

// Unfinished returns the erasures that have begun and not ended. The second looks at dropped queues don't count.
func Unfinished(ctx context.Context, r driver.Reader) (all []*Erasure, err error) {
	err = Each(ctx, r, func(_ string, e *Erasure) {
		if e.NotBefore.IsZero() {
			all = append(all, e)
		}
	})
	return all, err
}
