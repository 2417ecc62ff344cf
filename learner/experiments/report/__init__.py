"""Tables, pictures and an HTML report about experiments. Start reading at `page`."""
