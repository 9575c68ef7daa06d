// Package tutorial runs the shop of docs/tutorial.md as a recipe. shop_test.go has the page's handlers as they are at
// its end, and a test in internal/testing/suites/tutorial fails if the two differ.
package tutorial
