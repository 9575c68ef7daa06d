// Package snippets has tests that run the Go blocks of the documentation, in one file for each page.
// Blocks that quote an Example or a program in examples/ are not here. Pages also link to a few longer recipes here.
//
// The files recipe_*_test.go run the blocks that change money or state in internal/testing/harness/recipe.
//
// If you change a quoted line, change its page too. docs_code_test.go in the folder above compares the two,
// and says how a page quotes a file.
package snippets
