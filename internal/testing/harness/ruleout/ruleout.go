// Package ruleout shows that a simulation notices each of the library's rules. It builds the simulation with a switch in the source of
// every rule, and runs it once without each. The library itself has no such switches.
package ruleout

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

// A Rule is a promise of the library, with the place in the source that keeps it.
type Rule struct {
	Name   string // empty for a change that the rule before it needs
	File   string // from the root of the module
	Anchor string // is in the file exactly once

	// Replacement takes the anchor's place. In it, $0 is the anchor, and OUT is true while this rule is taken out. Otherwise the code must
	// do what it did. Anchors must not overlap, because one build has all replacements.
	Replacement string
}

// A Simulation is the package in the current folder. It has a TestSimulation with the flags -seeds and -seed, which reports a failure
// as "seed N: …".
type Simulation struct {
	ModuleRoot string // relative to that folder
	Rules      []Rule
	Flags      []string // of the search for a seed that fails
}

const ruleVariable = "COUNTERSIGN_TEST_RULE_OUT" // only the changed source reads it

// switchSource is added to each package that has a rule.
const switchSource = `package %s

import "os"

var ruleOut = os.Getenv(%q)
`

// changedSources returns the files of the library, by their absolute paths, with a switch for each rule.
func (s Simulation) changedSources(t *testing.T) map[string]string {
	root, err := filepath.Abs(s.ModuleRoot)
	require.NoError(t, err)
	sources := map[string]string{}
	for _, r := range s.Rules {
		path := filepath.Join(root, r.File)
		if sources[path] == "" {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			sources[path] = string(text)
			folder := filepath.Dir(path)
			sources[filepath.Join(folder, "rule_out.go")] = fmt.Sprintf(switchSource, filepath.Base(folder), ruleVariable)
		}
		if n := strings.Count(sources[path], r.Anchor); n != 1 {
			t.Errorf("%s has %q %d times: in rules_test.go, say where it now keeps the rule %q", r.File, r.Anchor, n, r.Name)
		}
		replacement := strings.NewReplacer("$0", r.Anchor, "OUT", "(ruleOut == "+strconv.Quote(r.Name)+")").Replace(r.Replacement)
		sources[path] = strings.Replace(sources[path], r.Anchor, replacement, 1)
	}
	return sources
}

// CheckSource fails if the source no longer has the anchor of a rule. It builds nothing.
func (s Simulation) CheckSource(t *testing.T) {
	for path, source := range s.changedSources(t) {
		_, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
		require.NoError(t, err)
	}
}

var failedSeed = regexp.MustCompile(`seed (\d+): .*`)

// FindEach fails unless each rule has a seed that fails without it, and passes with it. Only make thorough runs it.
func (s Simulation) FindEach(t *testing.T) {
	if os.Getenv("COUNTERSIGN_TEST_THOROUGH") == "" {
		t.Skip("builds the library again: make thorough runs it")
	}
	program := s.buildWithSwitches(t)
	for _, r := range s.Rules {
		if r.Name == "" {
			continue
		}
		t.Run(r.Name, func(t *testing.T) {
			t.Parallel()
			output, _ := simulateWithout(t, program, r.Name, s.Flags...)
			finding := failedSeed.FindStringSubmatch(output)
			require.NotNil(t, finding, "no seed has found it:\n%s", output)
			t.Log(finding[0])

			output, err := simulateWithout(t, program, "no rule", "-seed="+finding[1])
			require.NoError(t, err, "the seed also fails with the rule:\n%s", output)
		})
	}
}

func simulateWithout(t *testing.T, program, rule string, flags ...string) (string, error) {
	command := exec.CommandContext(t.Context(), program, append([]string{"-test.run=^TestSimulation$"}, flags...)...)
	command.Env = append(os.Environ(), ruleVariable+"="+rule, "GOMAXPROCS=1") // so that the first seed that fails is reported
	output, err := command.CombinedOutput()
	return string(output), err
}

// buildWithSwitches returns the path of the simulation's program, built with the changed sources.
func (s Simulation) buildWithSwitches(t *testing.T) string {
	folder := t.TempDir()
	overlay := map[string]string{}
	for path, source := range s.changedSources(t) {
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
