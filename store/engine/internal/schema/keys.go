package schema

import (
	"time"

	"github.com/countersign/countersign/store/engine/internal/table"
)

// A KeyRow is the key of a subject. A destroyed one has none.
type KeyRow struct {
	Subject     string
	Key         []byte
	CreatedAt   time.Time
	DestroyedAt time.Time
}

// KeyTable has the rows of the key store.
var KeyTable = table.New("subject_keys", func(r *KeyRow) []table.Column {
	return []table.Column{
		table.Key("subject", &r.Subject),
		table.Optional("subject_key", &r.Key),
		table.Required("created_at", &r.CreatedAt),
		table.Optional("destroyed_at", &r.DestroyedAt),
	}
})
