package schema

import (
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A PropertyRow is a property of the whole store.
type PropertyRow struct{ Name, Value string }

// The tables and common queries of properties.
var (
	PropertyTable = table.New("store", func(r *PropertyRow) []table.Column {
		return []table.Column{
			table.Key("name", &r.Name).Max(propertyBytes),
			table.Required("value", &r.Value),
		}
	})
	PropertyByName  = table.NewQuery(PropertyTable, "name", "")
	LockProperty    = table.With(PropertyByName, table.Locked)
	PropertiesAfter = table.NewQuery(PropertyTable, "", "name")
)

// The properties that say which store this is.
const (
	// IDProperty names the store's id, which is part of every idempotency key.
	IDProperty = "id"
	// UnusedIDProperty exists from the making of the id until the first lease of a job or an effect.
	UnusedIDProperty = "id is unused"
	// ImportProperty is set from the first transaction of an import to its last one. Its value identifies the run.
	ImportProperty = "import"
)

// ForEverProperty says for each kind of records when a process last started that keeps it for ever on purpose.
const ForEverProperty = "retention for ever"
