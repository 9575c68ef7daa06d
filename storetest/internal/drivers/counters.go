package drivers

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/store/driver"
)

// The cases of transactions use the table of event stores as counters: a name, a count, and two more numbers that stay 0.
var (
	counterTable  = EngineTable("event_stores")
	counterByName = &driver.Query{Table: counterTable, Equal: 1}
	countersAfter = &driver.Query{Table: counterTable, After: 1}
	lockCounter   = &driver.Query{Table: counterTable, Equal: 1, Lock: true}
	skipCounter   = &driver.Query{Table: counterTable, Equal: 1, Lock: true, Skip: true}
)

// noCounter is the count of a counter that does not exist.
const noCounter = -1

func counterRow(name string, count int64) []any { return []any{name, count, int64(0), int64(0)} }

// counterWrite gives counters a count, or deletes them.
func counterWrite(kind driver.Kind, count int64, names ...string) driver.Write {
	var rows [][]any
	for _, name := range names {
		rows = append(rows, counterRow(name, count))
	}
	return RowWrite(kind, counterTable, rows...)
}

// countIn returns the count of the first row that a read has found.
func countIn(r *driver.Read) int64 {
	if r.Found.Len() == 0 {
		return noCounter
	}
	return r.Found.Values[1].(int64)
}

// count returns the committed count of a counter.
func (s *driverSession) count(name string) int64 {
	s.Helper()
	r := LookUp(counterByName, name)
	s.must(s.db.Read(s.Context(), r), "Read")
	return countIn(r)
}

// newCounter creates a counter with the count 0, and returns its name. The names of later counters are greater.
func (s *driverSession) newCounter() string {
	s.Helper()
	name := s.newCounterName()
	s.write(counterWrite(driver.Insert, 0, name))
	return name
}

func (s *driverSession) newCounterName() string { return fmt.Sprintf("counter%04d", s.newSerial()) }

// writeNow writes, and then reads a counter that does not exist. So a driver that buffers writes sends them.
func writeNow(ctx context.Context, tx driver.Tx, writes ...driver.Write) error {
	if err := tx.Write(ctx, writes...); err != nil {
		return err
	}
	return tx.Read(ctx, LookUp(counterByName, "none"))
}
