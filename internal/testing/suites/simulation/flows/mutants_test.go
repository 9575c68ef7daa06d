package flows

import (
	"encoding/json"
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	moduleRoot   = "../../../../.."
	ruleVariable = "COUNTERSIGN_TEST_RULE_OUT" // only the changed source reads it
	mostSeeds    = "100000"
)

// switchSource is added to each package that has a rule.
const switchSource = `package %s

import "os"

var ruleOut = os.Getenv(%q)
`

// changedSources returns the files of the library, by their absolute paths, with a switch for each rule.
func changedSources(t *testing.T) map[string]string {
	root, err := filepath.Abs(moduleRoot)
	require.NoError(t, err)
	sources := map[string]string{}
	for _, r := range rules {
		path := filepath.Join(root, r.file)
		if sources[path] == "" {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			sources[path] = string(text)
			folder := filepath.Dir(path)
			sources[filepath.Join(folder, "rule_out.go")] = fmt.Sprintf(switchSource, filepath.Base(folder), ruleVariable)
		}
		if n := strings.Count(sources[path], r.anchor); n != 1 {
			t.Errorf("%s has %q %d times: in rules_test.go, say where it now keeps the rule %q", r.file, r.anchor, n, r.name)
		}
		replacement := strings.NewReplacer("$0", r.anchor, "OUT", "(ruleOut == "+strconv.Quote(r.name)+")").Replace(r.replacement)
		sources[path] = strings.Replace(sources[path], r.anchor, replacement, 1)
	}
	return sources
}

// Whoever moves a rule in the library learns of it at once, and not only in make thorough.
func TestRulesAreInTheSource(t *testing.T) {
	for path, source := range changedSources(t) {
		_, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
		require.NoError(t, err)
	}
}

var failedSeed = regexp.MustCompile(`seed (\d+): .*`)

// The simulation fails without each of the rules.
func TestMissingRulesAreFound(t *testing.T) {
	if os.Getenv("COUNTERSIGN_TEST_THOROUGH") == "" {
		t.Skip("builds the library again: make thorough runs it")
	}
	program := buildWithSwitches(t)
	for _, r := range rules {
		if r.name == "" {
			continue
		}
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			output, _ := simulateWithout(t, program, r.name, "-seeds="+mostSeeds)
			finding := failedSeed.FindStringSubmatch(output)
			require.NotNil(t, finding, "no seed has found it:\n%s", output)
			t.Log(finding[0])

			output, err := simulateWithout(t, program, "no rule", "-seed="+finding[1])
			require.NoError(t, err, "the seed also fails with the rule:\n%s", output)
		})
	}
}

func simulateWithout(t *testing.T, program, rule, seeds string) (string, error) {
	command := exec.CommandContext(t.Context(), program, "-test.run=^TestSimulation$", seeds)
	command.Env = append(os.Environ(), ruleVariable+"="+rule, "GOMAXPROCS=1") // so that the first seed that fails is reported
	output, err := command.CombinedOutput()
	return string(output), err
}

// buildWithSwitches returns the path of these tests' program, built with the changed sources.
func buildWithSwitches(t *testing.T) string {
	folder := t.TempDir()
	overlay := map[string]string{}
	for path, source := range changedSources(t) {
		changed := filepath.Join(folder, strconv.Itoa(len(overlay))+".go")
		require.NoError(t, os.WriteFile(changed, []byte(source), 0o600))
		overlay[path] = changed
	}
	require.False(t, t.Failed())
	text, err := json.Marshal(struct{ Replace map[string]string }{overlay})
	require.NoError(t, err)
	overlayFile := filepath.Join(folder, "overlay.json")
	require.NoError(t, os.WriteFile(overlayFile, text, 0o600))

	program := filepath.Join(folder, "simulation.test")
	output, err := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-overlay", overlayFile, "-o", program, ".").CombinedOutput()
	require.NoError(t, err, "%s", output)
	return program
}
