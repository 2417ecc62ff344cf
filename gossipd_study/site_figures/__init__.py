"""What joining has brought to each site: the figures that owners choose to show each other."""
