// Package stack tests the recipes of docs/guides/stack.md, and the drivers of database/sql for Postgres, with
// the real libraries. It is a module of its own, so that the library depends on none of them. Its folder
// web does the same for docs/guides/http.md, and its folder function for AWS Lambda.
package stack
