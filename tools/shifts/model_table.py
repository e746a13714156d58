NAME = "model-table"


async def operate(session):
    raise NotImplementedError
