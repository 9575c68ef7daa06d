package transfer

import (
	"fmt"
	"math"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The database numbers the rows of new_jobs from 1, and does not learn of the numbers that an import writes. So an import makes them
// negative. They keep their order, come before all later rows, and can be told from those that programs insert during the import.
const newJobsShift = 1 << 48

var insertedAtColumn = table.Positions(&schema.NewJobTable.Table, "inserted_at")[0]

// adaptNewJob gives a row of new_jobs the form in which it is imported. It leaves the rows of other tables as they are.
func adaptNewJob(t *driver.Table, row []any) error {
	if t != &schema.NewJobTable.Table {
		return nil
	}
	number := row[0].(int64)
	if number >= newJobsShift || number <= math.MinInt64+newJobsShift {
		return fmt.Errorf("the number %d in table new_jobs is none that a store gives: let a worker take that row, and export again", number)
	}
	row[0] = number - newJobsShift
	if row[insertedAtColumn] == nil { // it was written past the triggers, and those of the target would refuse or change it
		row[insertedAtColumn] = time.Now().UnixMicro()
	}
	return nil
}

// isInsertedJob reports whether a row is one of new_jobs that no import has written.
func isInsertedJob(t *driver.Table, row []any) bool {
	return t == &schema.NewJobTable.Table && row[0].(int64) >= 0
}
