package sqlstore

import (
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"fmt"
	"time"
)

// A timeColumn stores a time as microseconds since 1970, and the zero time as NULL.
type timeColumn struct{ time *time.Time }

// Value implements [driver.Valuer].
func (c timeColumn) Value() (driver.Value, error) {
	return sql.NullInt64{Int64: c.time.UnixMicro(), Valid: !c.time.IsZero()}.Value()
}

// Scan implements [sql.Scanner].
func (c timeColumn) Scan(stored any) error {
	var micros sql.NullInt64
	err := micros.Scan(stored)
	if micros.Valid {
		*c.time = time.UnixMicro(micros.Int64).UTC()
	}
	return err
}

// A jsonColumn stores a value as JSON, in a column of bytes. Scan needs a pointer to the value.
type jsonColumn struct{ value any }

// Value implements [driver.Valuer].
func (c jsonColumn) Value() (driver.Value, error) { return json.Marshal(c.value) }

// Scan implements [sql.Scanner].
func (c jsonColumn) Scan(stored any) error {
	encoded, isBytes := stored.([]byte)
	if !isBytes {
		return fmt.Errorf("want JSON as bytes, got %T", stored)
	}
	return json.Unmarshal(encoded, c.value)
}

// list returns ids as one JSON parameter, so that a statement has the same text for any number of them.
func list(ids []string) string {
	if len(ids) == 0 {
		return "[]"
	}
	encoded, _ := json.Marshal(ids) // strings can always be encoded
	return string(encoded)
}
