package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// flagTable is the package from whose table the command derives some flags. No call in the source names those flags, so
// they are read from the help of the running command.
const flagTable = "ops/internal/filterfield"

// flagWithValue matches the first line of a flag's help, unless the flag is a boolean.
var flagWithValue = regexp.MustCompile(`(?m)^  (-\S+) \S+$`)

// asFuncFlag gives the line of a flag that takes a text the form that it has after a move into the table.
var asFuncFlag = strings.NewReplacer(" (StringVar)", " (Func)", " (Var)", " (Func)")

// describeFuncFlags returns a line for each flag with a value that a verb's help has, and that is not among the known
// lines. It returns none for a release without the table.
func describeFuncFlags(root, verb string, known []string) (lines []string, err error) {
	if _, err := os.Stat(filepath.Join(root, flagTable)); os.IsNotExist(err) {
		return nil, nil
	}
	help, err := runGo(context.Background(), root, "run", "./cmd/countersign", verb, "-h")
	if err != nil {
		return nil, err
	}
	for _, match := range flagWithValue.FindAllStringSubmatch(help, -1) {
		name := match[1]
		if !slices.ContainsFunc(known, func(line string) bool { return strings.HasPrefix(line, name+" (") }) {
			lines = append(lines, fmt.Sprintf("%s (Func)", name))
		}
	}
	return lines, nil
}
