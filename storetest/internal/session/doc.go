// Package session connects a case to the store under test. It opens handles on a fresh database, sends each request to the store and
// to package model, and compares the answers. It knows no case.
package session
