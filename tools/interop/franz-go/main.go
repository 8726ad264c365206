package main

import "os"

func main() {
	if len(os.Args) == 6 && os.Args[1] == "print" {
		printRecords(os.Args[2], os.Args[3], os.Args[4], os.Args[5])
		return
	}
	var s suite
	records(&s)
	groups(&s)
	shareGroups(&s)
	transactions(&s)
	administration(&s)
	security(&s)
	s.main()
}
