package verify

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// maxReferences is how many checks wait for the rows that they refer to.
const maxReferences = 250

// A reference is a check that needs a row which its scan does not pass. Such rows are looked up in batches, so that no table has
// to be kept in memory.
type reference struct {
	query  *driver.Query
	lookUp []any

	// index adds the rows of a read to a map. Each value is a pointer to a typed row.
	index func(read *driver.Read, rows map[referenceKey]any)
	check func(row any)
}

type referenceKey struct {
	query  *driver.Query
	lookUp string
}

func keyOf(q *driver.Query, lookUp []any) referenceKey {
	return referenceKey{q, fmt.Sprintf("%#v", lookUp)}
}

// refer calls check later, with the first row that the query finds, or with nil. The query must return the columns that it looks
// up. check should keep copies of the few fields that it needs: a pointer to a row keeps its whole page in memory.
func refer[R any](v *verifier, q *table.Query[R], lookUp R, check func(found *R)) {
	v.references = append(v.references, reference{
		query:  &q.Query,
		lookUp: table.LookUp(q, lookUp),
		index: func(read *driver.Read, rows map[referenceKey]any) {
			typed := table.Find(q)
			typed.Found = read.Found
			for row := range typed.Each {
				rows[keyOf(&q.Query, table.LookUp(q, row))] = &row
			}
		},
		check: func(row any) {
			found, _ := row.(*R)
			check(found)
		},
	})
}

// resolveIfFull runs the checks that wait, if they fill a batch.
func (v *verifier) resolveIfFull(ctx context.Context) error {
	if len(v.references) < maxReferences {
		return nil
	}
	return v.resolve(ctx)
}

// resolve runs the checks that wait, and those that they add, in their order.
func (v *verifier) resolve(ctx context.Context) error {
	if err := v.checkFlows(ctx); err != nil {
		return err
	}
	if err := v.checkBlocked(ctx); err != nil {
		return err
	}
	for len(v.references) > 0 {
		waiting := v.references
		v.references = nil
		if err := v.lookUp(ctx, waiting); err != nil {
			return err
		}
	}
	return nil
}

// lookUp runs some checks, with one read.
func (v *verifier) lookUp(ctx context.Context, waiting []reference) error {
	var reads []*driver.Read
	var firstOfRead []reference
	readOf := map[*driver.Query]*driver.Read{}
	rows := map[referenceKey]any{}
	keys := make([]referenceKey, len(waiting))
	for i, r := range waiting {
		read := readOf[r.query]
		if read == nil {
			read = &driver.Read{Query: r.query, LookUps: driver.Rows{Width: len(r.lookUp)}}
			if !read.Single() {
				read.Limit = 1
			}
			readOf[r.query] = read
			reads = append(reads, read)
			firstOfRead = append(firstOfRead, r)
		}
		keys[i] = keyOf(r.query, r.lookUp)
		if _, isAsked := rows[keys[i]]; !isAsked {
			rows[keys[i]] = nil
			read.LookUps.Values = append(read.LookUps.Values, r.lookUp...)
		}
	}
	if err := v.db.Read(ctx, reads...); err != nil {
		return err
	}
	for i, read := range reads {
		firstOfRead[i].index(read, rows)
	}
	isCut := map[*driver.Query]bool{}
	for _, read := range reads {
		isCut[read.Query] = read.Cut()
	}
	for i, r := range waiting {
		if rows[keys[i]] == nil && isCut[r.query] { // it may exist, so it waits for the next read
			v.references = append(v.references, r)
			continue
		}
		r.check(rows[keys[i]])
	}
	return nil
}
