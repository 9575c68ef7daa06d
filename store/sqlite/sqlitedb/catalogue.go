package sqlitedb

import (
	"context"
	sqldriver "database/sql/driver"
	"fmt"
	"regexp"
	"strings"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/internal/migrate"
)

// These queries take a list of tables. They touch no others, because a virtual table of the
// user's can need a module that this driver lacks.
const (
	columnsQuery = `SELECT t.name, lower(c.name), upper(c.type), c.pk
FROM sqlite_schema t CROSS JOIN pragma_table_info(t.name, 'main') c
WHERE t.type = 'table' AND t.name IN (%s)`

	indexesQuery = `SELECT t.name, lower(i.name), i."unique", i.partial, c.seqno,
  coalesce(lower(c.name), 'an expression') || CASE upper(c.coll) WHEN 'BINARY' THEN '' ELSE ' COLLATE ' || c.coll END,
  CASE WHEN i.partial THEN (SELECT sql FROM sqlite_schema WHERE type = 'index' AND name = i.name) ELSE '' END
FROM sqlite_schema t CROSS JOIN pragma_index_list(t.name, 'main') i CROSS JOIN pragma_index_xinfo(i.name, 'main') c
WHERE t.type = 'table' AND t.name IN (%s) AND c.key
ORDER BY i.name, c.seqno`
)

var typeNames = map[driver.Type]string{driver.Integer: "INTEGER", driver.Text: "TEXT", driver.Bytes: "BLOB"}

var whereClause = regexp.MustCompile(`(?is)\)\s*WHERE\b(.*)`)

// checkTables returns a *store.UnusableError if the file lacks a table, a column, an index or a
// trigger that the engine needs. It reads no records. It also calls [Store.findFence].
func (s *Store) checkTables(ctx context.Context, sess session, version int) error {
	tables := engine.Tables()
	names := make([]string, len(tables))
	for i, table := range tables {
		names[i] = "'" + s.options.Prefix + table.Name + "'" // the prefix was checked
	}
	list := strings.Join(names, ", ")
	catalogue := &migrate.Catalogue{
		TablePrefix:    s.options.Prefix,
		IndexPrefix:    s.options.Prefix,
		TypeNames:      typeNames,
		AnyType:        "ANY",
		UsesIndexNames: true,
		Columns:        map[string][]migrate.Column{},
		Indexes:        map[string][]migrate.Index{},
	}
	if err := readColumns(ctx, sess, list, catalogue); err != nil {
		return err
	}
	if err := readIndexes(ctx, sess, list, catalogue); err != nil {
		return err
	}
	if err := catalogue.Check(tables, version); err != nil {
		return err
	}
	if err := s.findFence(ctx, sess); err != nil {
		return err
	}
	return s.checkTriggers(ctx, sess)
}

// newJobsTriggers are the triggers of the table new_jobs, without the prefix.
var newJobsTriggers = []string{"new_jobs_check", "new_jobs_check_subject", "new_jobs_fixed", "new_jobs_prepare"}

// checkTriggers returns a *store.UnusableError if new_jobs lacks a trigger. Its rows would go unchecked, and delayed
// jobs would run at once. No constraint can refuse such a row, because a trigger prepares it only after the insert.
func (s *Store) checkTriggers(ctx context.Context, sess session) error {
	const query = "SELECT lower(name) FROM sqlite_schema WHERE type = 'trigger' AND lower(tbl_name) = ?"
	table := s.options.Prefix + "new_jobs"
	found := map[string]bool{}
	err := sess.query(ctx, query, []any{table}, func(row []sqldriver.Value) error {
		found[fmt.Sprint(row[0])] = true
		return nil
	})
	var missing []string
	for _, name := range newJobsTriggers {
		if !found[s.options.Prefix+name] {
			missing = append(missing, s.options.Prefix+name)
		}
	}
	if err != nil || len(missing) == 0 {
		return err
	}
	return &store.UnusableError{Reason: fmt.Sprintf("the table %s lacks triggers (%s), which check its rows and delay "+
		"its jobs: copy their definitions from a file that you have just migrated", table, strings.Join(missing, ", "))}
}

// readColumns adds the columns, and each INTEGER PRIMARY KEY, for which SQLite lists no index.
func readColumns(ctx context.Context, sess session, tables string, into *migrate.Catalogue) error {
	keys := map[string][]migrate.Column{}
	err := sess.query(ctx, fmt.Sprintf(columnsQuery, tables), nil, func(row []sqldriver.Value) error {
		table := fmt.Sprint(row[0])
		column := migrate.Column{Name: fmt.Sprint(row[1]), Type: fmt.Sprint(row[2])}
		into.Columns[table] = append(into.Columns[table], column)
		if row[3] != int64(0) {
			keys[table] = append(keys[table], column)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for table, key := range keys {
		if len(key) == 1 && key[0].Type == "INTEGER" {
			into.Indexes[table] = append(into.Indexes[table], migrate.Index{Columns: []string{key[0].Name}, IsUnique: true})
		}
	}
	return nil
}

func readIndexes(ctx context.Context, sess session, tables string, into *migrate.Catalogue) error {
	return sess.query(ctx, fmt.Sprintf(indexesQuery, tables), nil, func(row []sqldriver.Value) error {
		table := fmt.Sprint(row[0])
		isFirstColumn := row[4] == int64(0)
		if isFirstColumn {
			index := migrate.Index{Name: fmt.Sprint(row[1]), IsUnique: row[2] != int64(0), IsPartial: row[3] != int64(0)}
			if match := whereClause.FindStringSubmatch(fmt.Sprint(row[6])); match != nil {
				index.Condition = match[1]
			}
			into.Indexes[table] = append(into.Indexes[table], index)
		}
		indexes := into.Indexes[table]
		last := &indexes[len(indexes)-1]
		last.Columns = append(last.Columns, fmt.Sprint(row[5]))
		return nil
	})
}
