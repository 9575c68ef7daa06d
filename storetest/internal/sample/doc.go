// Package sample has the names, values and requests that the cases of several subjects use. It only builds values, and calls no
// store.
package sample
