package postgres

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// locks are the look-ups of rows that the runs of a body have locked, by a text that has the
// same order in all processes. A body that runs again begins with them. So two bodies that
// lock the same rows in opposite orders do not wait for each other for long.
type locks map[string]*driver.Read

func lockName(r *driver.Read, lookUp []any) string {
	var b strings.Builder
	b.WriteString(r.Table.Name)
	for _, v := range lookUp {
		fmt.Fprintf(&b, "\x00%v", v)
	}
	return b.String()
}

// enter is called before rows are locked. It returns what to run before and after that.
func (run *bodyRun) enter(r *driver.Read) (before, after []*statement) {
	if run == nil {
		return nil, nil
	}
	for i := range r.LookUps.Len() {
		name := lockName(r, r.LookUps.Row(i))
		run.known[name] = &driver.Read{Query: r.Query, LookUps: driver.Rows{Width: r.LookUps.Width, Values: slices.Clone(r.LookUps.Row(i))}}
		if !run.held[name] && name < run.last {
			run.hurried = true
		}
	}
	if run.hurried {
		before, after = []*statement{lockTimeout(briefly)}, []*statement{lockTimeout(run.store.options.BusyTimeout)}
	}
	return before, after
}

// hold is called when the rows are locked.
func (run *bodyRun) hold(r *driver.Read) {
	if run == nil {
		return
	}
	run.hurried = false
	for i := range r.LookUps.Len() {
		name := lockName(r, r.LookUps.Row(i))
		run.held[name], run.last = true, max(run.last, name)
	}
}

var errOutOfOrder = errors.New("postgres: a row is locked, and may not be waited for after the others")
