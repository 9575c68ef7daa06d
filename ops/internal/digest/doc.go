// Package digest prepares a story for a person, so that the console and the CLI say each thing once. The story itself
// keeps all fields of all records, because a program may read any one of them alone.
package digest
