// Package migrate has what the backends share about their schemas. It loads the steps of a SQL
// schema, and compares a database's catalogue with the tables that the engine needs.
package migrate

import (
	"cmp"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
)

// A Step is one file of a schema. It converts to the Migration of each SQL backend.
type Step struct {
	Version       int
	Name          string
	OldestLibrary int
	SQL           string
}

// Load returns the files migrations/NUMBER_NAME.sql, sorted by number. It is an error unless the
// numbers count from 1 without a gap, and are exactly the keys of oldestLibrary.
func Load(files fs.FS, oldestLibrary map[int]int) ([]Step, error) {
	paths, err := fs.Glob(files, "migrations/*.sql")
	if err != nil {
		return nil, err
	}
	steps := make([]Step, 0, len(paths))
	for _, file := range paths {
		number, name, _ := strings.Cut(strings.TrimSuffix(path.Base(file), ".sql"), "_")
		version, err := strconv.Atoi(number)
		if err != nil {
			return nil, fmt.Errorf("the name of %s does not begin with a number", file)
		}
		oldest, ok := oldestLibrary[version]
		if !ok {
			return nil, fmt.Errorf("%s has no entry in oldestLibrary", file)
		}
		text, err := fs.ReadFile(files, file)
		if err != nil {
			return nil, err
		}
		steps = append(steps, Step{Version: version, Name: name, OldestLibrary: oldest, SQL: string(text)})
	}
	slices.SortFunc(steps, func(a, b Step) int { return cmp.Compare(a.Version, b.Version) })
	for i, step := range steps {
		if step.Version != i+1 {
			return nil, fmt.Errorf("migration %d_%s is in the place of number %d", step.Version, step.Name, i+1)
		}
	}
	if len(steps) != len(oldestLibrary) {
		return nil, fmt.Errorf("oldestLibrary has %d entries for %d migrations", len(oldestLibrary), len(steps))
	}
	return steps, nil
}
