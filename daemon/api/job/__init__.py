"""The control API's methods that are about one training job. That is the job that the client names,
or else the default job (`Catalogue.usual`).
"""
