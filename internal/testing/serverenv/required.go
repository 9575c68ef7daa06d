package serverenv

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"unicode"
)

// RequireVariable lists the servers without which a test fails instead of being skipped.
const RequireVariable = "COUNTERSIGN_TEST_REQUIRE"

// serversByWord has the server that each word of [RequireVariable] means, or "" for a word that needs none.
var serversByWord = map[string]string{
	"postgres": "postgres", "postgresql": "postgres", "pg": "postgres",
	"mongo": "mongo", "mongodb": "mongo",
	"pgbouncer": "pgbouncer",
	"mysql":     "mysql",
	"kafka":     "kafka", "kafka3": "kafka3",
	"rabbitmq": "rabbitmq", "rabbit": "rabbitmq",
	"sqs": "sqs", "elasticmq": "sqs",
	"sqlite": "", "sqlite3": "", "memory": "", "none": "", "false": "", "0": "",
}

// requiredWords returns the words of [RequireVariable] in lower case, whatever separates them.
func requiredWords() []string {
	isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	return strings.FieldsFunc(strings.ToLower(os.Getenv(RequireVariable)), isSeparator)
}

// IsRequired reports whether [RequireVariable] lists a server.
func IsRequired(server string) bool {
	return slices.ContainsFunc(requiredWords(), func(word string) bool { return word == server || serversByWord[word] == server })
}

// CheckRequired refuses an unknown word in [RequireVariable]. Call it before you skip a test, because that word can be
// the mistyped name of the test's server.
func CheckRequired() error {
	for _, word := range requiredWords() {
		if _, isKnown := serversByWord[word]; !isKnown {
			return fmt.Errorf("%s has the unknown name %q: write a list such as postgres,mongo", RequireVariable, word)
		}
	}
	return nil
}
