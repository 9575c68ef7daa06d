// Package catalogue lists the cases in their order, runs those whose needs are met, and says what was not tested. It is the only
// package that imports all subjects.
package catalogue
