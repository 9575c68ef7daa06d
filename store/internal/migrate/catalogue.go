package migrate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// A Catalogue is what a SQL database says about its tables. The keys of the maps are the names of
// the tables, with TablePrefix.
type Catalogue struct {
	TablePrefix string
	IndexPrefix string
	TypeNames   map[driver.Type]string
	AnyType     string // the name of a type that keeps values of all types as they are, if there is one

	// UsesIndexNames says that the backend's statements name their indexes. Otherwise an equal
	// index of any name will do.
	UsesIndexNames bool

	Columns map[string][]Column
	Indexes map[string][]Index // with the primary keys
}

// A Column is one that a database has.
type Column struct {
	Name string
	Type string
}

// An Index is one that a database has.
type Index struct {
	Name      string
	Columns   []string // one that is not compared byte by byte is followed by its COLLATE clause
	IsUnique  bool
	IsInvalid bool // as after a failed CREATE INDEX CONCURRENTLY
	IsPartial bool
	Condition string // of a partial index; "" if the backend does not read it
}

// Check returns the error of [Mismatch] unless the database has the tables with all their columns,
// keys and indexes. It ignores everything else, which users or later releases may have added.
func (c *Catalogue) Check(tables []*driver.Table, version int) error {
	var problems []string
	for _, table := range tables {
		name := c.TablePrefix + table.Name
		if len(c.Columns[name]) == 0 {
			problems = append(problems, fmt.Sprintf("the table %s is missing", name))
			continue
		}
		problems = append(problems, c.compareColumns(table)...)
		problems = append(problems, c.compareIndexes(table)...)
	}
	return Mismatch(version, problems)
}

// maxProblems is how many problems an error lists.
const maxProblems = 10

// Mismatch returns a [*store.UnusableError] that lists how a database differs from the schema
// version that it has recorded, or nil if there are no problems.
func Mismatch(version int, problems []string) error {
	if len(problems) == 0 {
		return nil
	}
	list := strings.Join(problems[:min(len(problems), maxProblems)], "; ")
	if len(problems) > maxProblems {
		list += fmt.Sprintf("; and %d more", len(problems)-maxProblems)
	}
	return &store.UnusableError{Reason: fmt.Sprintf("the database does not match its schema version %d: %s", version, list)}
}

func (c *Catalogue) compareColumns(table *driver.Table) (problems []string) {
	name := c.TablePrefix + table.Name
	found := c.Columns[name]
	for _, want := range table.Columns {
		at := slices.IndexFunc(found, func(column Column) bool { return column.Name == want.Name })
		switch {
		case at < 0:
			problems = append(problems, fmt.Sprintf("the column %s of %s is missing", want.Name, name))
		case found[at].Type != c.TypeNames[want.Type] && (c.AnyType == "" || found[at].Type != c.AnyType):
			problems = append(problems, fmt.Sprintf("the column %s of %s has the type %s, not %s", want.Name, name, found[at].Type, c.TypeNames[want.Type]))
		}
	}
	return problems
}

func (c *Catalogue) compareIndexes(table *driver.Table) (problems []string) {
	tableName := c.TablePrefix + table.Name
	found := c.Indexes[tableName]
	key := define(table, &driver.Index{Columns: table.PrimaryKey(), Unique: true})
	if !slices.ContainsFunc(found, key.matches) {
		problems = append(problems, fmt.Sprintf("the primary key of %s %s is missing", tableName, key))
	}
	for _, index := range table.Indexes {
		want := define(table, index)
		if !c.UsesIndexNames && slices.ContainsFunc(found, want.matches) {
			continue
		}
		name := c.IndexPrefix + index.Name
		difference := "is missing"
		if at := slices.IndexFunc(found, func(i Index) bool { return i.Name == name }); at >= 0 {
			difference = want.compare(found[at])
		}
		if difference != "" {
			problems = append(problems, fmt.Sprintf("the %s %s on %s %s %s", want.kind(), name, tableName, want, difference))
		}
	}
	return problems
}
