// Package repo has only tests. They check rules that hold for the whole repository: which package may
// import which, that the documentation agrees with the code, and that each error has one kind.
package repo
