package repo_test

import (
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func methodsOf[T any]() []string {
	var names []string
	for method := range reflect.TypeFor[T]().Methods() {
		names = append(names, method.Name)
	}
	return names
}

func TestPageOfMethodsIsComplete(t *testing.T) {
	t.Chdir(root)
	page, err := os.ReadFile("docs/reference/methods.md")
	require.NoError(t, err)
	methodAndHandles := regexp.MustCompile("(?m)^\\| `(\\w+)` \\| ([^|]+) \\|")
	listed := map[string][]string{} // by the names in the column "on"
	for _, row := range methodAndHandles.FindAllStringSubmatch(string(page), -1) {
		for handle := range strings.SplitSeq(row[2], ", ") {
			listed[handle] = append(listed[handle], row[1])
		}
	}
	for _, backend := range []struct {
		name   string
		db, tx []string
	}{
		{"memory", methodsOf[*memory.Store](), methodsOf[*memory.Tx]()},
		{"sqlite", methodsOf[*sqlite.Store](), methodsOf[*sqlite.Tx]()},
		{"sqlite", methodsOf[*sqlitedb.Store](), methodsOf[*sqlitedb.Tx]()},
		{"postgres", methodsOf[*postgres.Store](), methodsOf[*postgres.Tx]()},
		{"mongo", methodsOf[*mongo.Store](), methodsOf[*mongo.Tx]()},
	} {
		assert.ElementsMatch(t, backend.db, slices.Concat(listed["db"], listed[backend.name+".Store"]), "%s.Store", backend.name)
		assert.ElementsMatch(t, backend.tx, slices.Concat(listed["tx"], listed[backend.name+".Tx"]), "%s.Tx", backend.name)
	}
	assert.Equal(t, []string{"InTx", "Telemetry"}, methodsOf[postgres.SQLStore]())
	assert.Equal(t, methodsOf[*postgres.Tx](), methodsOf[*postgres.SQLTx]())
}

// The documentation of each backend refers to this list. The memory store has only the shared methods.
func TestPackageStoreNamesAllSharedMethods(t *testing.T) {
	t.Chdir(root)
	doc, err := os.ReadFile("store/doc.go")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(doc), "// # Methods")
	section, _, _ = strings.Cut(section, "// # ")
	words := regexp.MustCompile(`\w+`).FindAllString(section, -1)
	assert.Subset(t, words, methodsOf[*memory.Store]())
	assert.Subset(t, words, methodsOf[*memory.Tx]())
}
