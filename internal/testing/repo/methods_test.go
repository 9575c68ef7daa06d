package repo_test

import (
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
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

func TestSQLStoreHasOnlyTransactions(t *testing.T) {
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

// go doc shows no methods through an alias, so the alias's comment must name them.
func TestGoDocNamesTheMethodsOfTheCoreInterfaces(t *testing.T) {
	t.Chdir(root)
	for name, methods := range map[string][]string{
		"Store":           methodsOf[store.Store](),
		"ReceiptStore":    methodsOf[store.ReceiptStore](),
		"OccurrenceQueue": methodsOf[store.OccurrenceQueue](),
	} {
		text, err := exec.CommandContext(t.Context(), "go", "doc", "./store", name).CombinedOutput()
		require.NoError(t, err, "%s", text)
		assert.Subset(t, regexp.MustCompile(`\w+`).FindAllString(string(text), -1), methods, name)
	}
}
