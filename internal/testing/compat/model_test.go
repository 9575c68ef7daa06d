package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

const (
	opsTypes = `
type Action string
const Retry Action = "retry"
type Item struct{ Title string; Count int; Action Action }
func (Item) String() string { return "" }
`
	opsAliases = `
import "example.com/library/ops/model"
type Action = model.Action
const Retry = model.Retry
type Item = model.Item
`
	opsFunctions = `
type Page struct{ Items []Item }
func Do(Action) (i Item) { return }
func List() {}
`
)

// findBreaksOfModel moves the types of ops to its model, and applies pairs of replacements.
func findBreaksOfModel(t *testing.T, replacements ...string) string {
	edit := strings.NewReplacer(replacements...)
	released := writeTree(t)
	require.NoError(t, os.CopyFS(released, fstest.MapFS{"ops/ops.go": {Data: []byte("package ops" + opsTypes + opsFunctions)}}))
	current := writeTree(t)
	require.NoError(t, os.CopyFS(current, fstest.MapFS{
		"ops/ops.go":         {Data: []byte(edit.Replace("package ops" + opsAliases + opsFunctions))},
		"ops/model/model.go": {Data: []byte(edit.Replace("package model" + opsTypes))},
	}))
	breaks, err := compareModules(released, current, ".", fromSource)
	require.NoError(t, err)
	return strings.Join(breaks, "\n")
}

func TestAliasesOfTheModelBreakNothing(t *testing.T) {
	require.Empty(t, findBreaksOfModel(t))
}

func TestBreaksAreFoundBehindAliasesOfTheModel(t *testing.T) {
	breaks := findBreaksOfModel(t,
		"Title", "Label",
		"Count int", "Count []int",
		"String()", "Text()",
		`"retry"`, `"again"`,
		"Do(Action)", "Do(Item)",
		"[]Item", "[]Action",
		"List", "Find",
	)
	for _, want := range []string{
		"Item.Title: removed",
		"Item.Count: changed",
		"Item: old is comparable, new is not",
		"Item.String: removed",
		"Retry: value changed",
		"Do: changed",
		"Page.Items: changed",
		"List: removed",
	} {
		require.Contains(t, breaks, want)
	}
}
